"""One node of the bench protocol: raftify_ffi with its default settings, driven from the program's
own event loop."""

import argparse
import asyncio
import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from load import CallRun, Run, key_of, serve
from order_stores import OrderDict, OrderRun, OrderStore, OrderTable, OrderView, order_datastore
from store import AsyncStore, Store, Table, TableView

from raftify_ffi import Config, Raft

STORES = {
    "sync": Store,
    "async": AsyncStore,
    "class": Table,
    "order-dict": OrderDict,
    "order-table": OrderTable,
    "order-datastore": order_datastore,
}


async def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--id", type=int, required=True)
    parser.add_argument("--peers", required=True, help="1=host:port,2=host:port,…")
    parser.add_argument("--dir", required=True)
    parser.add_argument("--listen", help="where to listen, if the address in --peers is a proxy")
    args = parser.parse_args()
    peers = {int(id_): addr for id_, _, addr in (peer.partition("=") for peer in args.peers.split(","))}
    store = STORES[os.environ.get("BENCH_APPLY", "sync")]()
    config = Config(log_dir=args.dir, listen_addr=args.listen, log_engine=os.environ.get("BENCH_LOG_ENGINE", "segment"))
    async with Raft.build(args.id, peers[args.id], store, config, peers) as raft:
        await raft.wait_for(leader=True, timeout=40)
        many = int(os.environ.get("BENCH_MANY", "0"))
        state, works = store, {}
        if isinstance(store, Table):
            state = TableView(store)
            works = {
                "BENCH": lambda payload: CallRun(payload, raft.call, Table.put),
                "GET": lambda payload: Run(payload, lambda data: raft.call(Table.get, data[:8])),
                "GET_FN": lambda payload: Run(payload, lambda data: raft.read(lambda one: one.values.get(data[:8]))),
            }
        elif isinstance(store, OrderStore):
            state = OrderView(store)
            works = {
                "BENCH": lambda payload: OrderRun(payload, raft.call),
                "GET": lambda payload: Run(payload, lambda data: raft.call(OrderStore.get, key_of(data))),
            }
        await serve(args.id, lambda: raft.status.leader_id, raft.propose, state, raft.propose_many, many, works)


if os.environ.get("BENCH_LOOP") == "uvloop":
    import uvloop

    uvloop.run(main())
else:
    asyncio.run(main())
