"""A node of an SQL cluster, which shuts down gracefully on SIGTERM. It may only use names that the previous release has.

older_sql_node.py ID PEERS SETTINGS
"""

import asyncio
import json
import signal
import sys

from raftify_ffi import Config, Raft, kit


async def main() -> None:
    node_id = int(sys.argv[1])
    peers = {int(number): addr for number, addr in json.loads(sys.argv[2]).items()}
    config = Config.from_dict(json.loads(sys.argv[3]))
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with Raft.build(node_id, peers[node_id], kit.SqliteStore(f"{node_id}.db"), config, peers):
        await stop.wait()


asyncio.run(main())
