"""A client's program of the bench protocol: it proposes to a cluster of which it is no member."""

import argparse
import asyncio
import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from load import CallRun, Map, serve
from store import Table

from raftify_ffi import RaftServiceClient


async def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--id", type=int, required=True, help="0: it is no node")
    parser.add_argument("--peers", required=True, help="1=host:port,2=host:port,…; the client begins with the first")
    parser.add_argument("--dir", required=True, help="not used")
    args = parser.parse_args()
    addrs = [peer.partition("=")[2] for peer in args.peers.split(",")]
    async with RaftServiceClient.connect(*addrs) as client:
        many = int(os.environ.get("BENCH_MANY", "0"))
        works = {}
        if os.environ.get("BENCH_APPLY") == "class":
            works = {"BENCH": lambda payload: CallRun(payload, client.call, Table.put)}
        await serve(args.id, lambda: args.id, client.propose, Map(), client.propose_many, many, works)


asyncio.run(main())
