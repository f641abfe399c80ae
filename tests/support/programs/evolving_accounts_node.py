"""A node of the class in `evolving_accounts.py`. It stops gracefully on SIGTERM.

evolving_accounts_node.py ID PEERS SETTINGS ROW_CLASS
"""

import asyncio
import json
import signal
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parents[2]))

from raftify_ffi import Config, Raft
from support.state_machines import evolving_accounts


async def main() -> None:
    node_id, accounts = int(sys.argv[1]), evolving_accounts.release(getattr(evolving_accounts, sys.argv[4]))
    peers = {int(number): addr for number, addr in json.loads(sys.argv[2]).items()}
    config = Config.from_dict(json.loads(sys.argv[3]))
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with Raft.build(node_id, peers[node_id], accounts(), config, peers):
        await stop.wait()


asyncio.run(main())
