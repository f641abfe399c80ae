"""A node of the class in `evolving_shop.py`. It says `up`, and stops gracefully when its standard input ends.

evolving_node.py ID DIRECTORY PEERS CLASS_VERSION
"""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1]))

from evolving_shop import release

from raftify_ffi import Config, Raft


async def main() -> None:
    node_id, directory, version = int(sys.argv[1]), sys.argv[2], int(sys.argv[4])
    peers = {int(number): addr for number, addr in json.loads(sys.argv[3]).items()}
    config = Config(log_dir=directory, snapshot_entries=10, trailing_entries=0)
    async with Raft.build(node_id, peers[node_id], release(version).Shop(), config, peers):
        print("up", flush=True)
        await asyncio.to_thread(sys.stdin.read)


asyncio.run(main())
