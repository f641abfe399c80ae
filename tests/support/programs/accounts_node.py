"""A node of `Accounts`. Its arguments come from `harness.script`."""

import json
import sys

from raftify_ffi import Config, run
from support.state_machines.accounts import Accounts

peers = {int(node_id): addr for node_id, addr in json.loads(sys.argv[2]).items()}
run(Accounts(), node_id=int(sys.argv[1]), nodes=peers, config=Config.from_dict(json.loads(sys.argv[3])))
