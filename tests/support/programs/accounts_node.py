"""A node of `Accounts`. Its arguments are its id, and the addresses of all members."""

import sys

from accounts import Accounts

from raftify_ffi import run

run(Accounts(), node_id=int(sys.argv[1]), nodes=dict(enumerate(sys.argv[2:], start=1)))
