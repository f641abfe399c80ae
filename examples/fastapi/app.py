"""An order service in which each process is a node. README.md shows how to start three of them."""

import asyncio
import os
from typing import Annotated
from uuid import UUID

from fastapi import Depends, FastAPI, Query
from shop import NewOrder, Order, OrderChanges, Shop

from raftify_ffi import Config, Raft, kit
from raftify_ffi.contrib.fastapi import attach

NODES = {1: "127.0.0.1:7001", 2: "127.0.0.1:7002", 3: "127.0.0.1:7003"}
NODE_ID = int(os.environ["NODE_ID"])


def build_node() -> Raft[Shop]:
    return Raft.build(NODE_ID, NODES[NODE_ID], Shop(), config=Config(log_dir="shop-data"), peers=NODES)


async def run_jobs(raft: Raft[Shop]) -> None:
    async def confirm(order: Order) -> None:
        print(f"confirming order {order.id}", flush=True)  # send your mail here

    async def report(timer: str) -> None:
        print(f"open orders: {await raft.within(60).call(Shop.count_open)}", flush=True)

    async with kit.on(raft) as shared:
        await asyncio.gather(
            shared.queue("confirmations", Order).work(confirm),
            shared.queue("reports").work(report),
            shared.within(None).timers.cron("nightly", "0 3 * * *", queue="reports"),
        )


app = FastAPI(title="Shop")
node = attach(app, build_node, main=run_jobs, statuses={"not_found": 404, "conflict": 409})
Node = Annotated[Raft[Shop], Depends(node)]


@app.post("/orders", status_code=201)
async def place_order(new: NewOrder, raft: Node) -> Order:
    return await raft.call(Shop.place, new)


@app.get("/orders")
async def list_orders(
    raft: Node, after: UUID | None = None, limit: Annotated[int, Query(ge=1, le=100)] = 100
) -> list[Order]:
    return await raft.call(Shop.page, after, limit)


@app.get("/orders/{order_id}")
async def get_order(order_id: UUID, raft: Node) -> Order:
    return await raft.call(Shop.get, order_id)


@app.patch("/orders/{order_id}")
async def change_order(order_id: UUID, changes: OrderChanges, raft: Node) -> Order:
    return await raft.call(Shop.change, order_id, changes)


@app.delete("/orders/{order_id}", status_code=204)
async def delete_order(order_id: UUID, raft: Node) -> None:
    await raft.call(Shop.delete, order_id)
