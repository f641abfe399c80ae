"""An order service in which each process is a node. README.md shows how to start three of them."""

import asyncio
import os
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated
from uuid import UUID

from fastapi import Depends, FastAPI, Query, Request
from fastapi.responses import JSONResponse, PlainTextResponse
from shop import NewOrder, Order, OrderChanges, Shop

from raftify_ffi import ApplyError, Config, InvalidArgument, Raft, RaftError, Refused, kit

NODES = {1: "127.0.0.1:7001", 2: "127.0.0.1:7002", 3: "127.0.0.1:7003"}
NODE_ID = int(os.environ["NODE_ID"])
CONFIG = Config(log_dir="shop-data")

#: The HTTP status for each code of a refusal.
REFUSALS = {
    "not_found": 404,
    "conflict": 409,
    "raftify.unique_violation": 409,
    "raftify.wrong_call": 422,
    "raftify.version": 503,
}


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


async def run_in_background(raft: Raft[Shop]) -> None:
    """A node that has failed stays stopped, so the process exits for its supervisor to restart it."""
    try:
        await asyncio.gather(raft.wait(), run_jobs(raft))
    except RaftError as error:
        print(f"node {NODE_ID} has failed: {error}", file=sys.stderr, flush=True)
        os._exit(1)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    # It does not wait for the cluster, so that the probes answer meanwhile.
    async with Raft.build(NODE_ID, NODES[NODE_ID], Shop(), config=CONFIG, peers=NODES) as raft:
        app.state.raft = raft
        background = asyncio.create_task(run_in_background(raft))
        try:
            yield
        finally:
            background.cancel()
            await asyncio.wait([background])


async def node_of(request: Request) -> Raft[Shop]:
    return request.app.state.raft


app = FastAPI(title="Shop", lifespan=lifespan)
Node = Annotated[Raft[Shop], Depends(node_of)]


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


@app.get("/healthz")
async def healthz(raft: Node) -> PlainTextResponse:
    status, text = raft.healthz()
    return PlainTextResponse(text, status)


@app.get("/readyz")
async def readyz(raft: Node) -> PlainTextResponse:
    status, text = await raft.readyz()
    return PlainTextResponse(text, status)


@app.get("/metrics")
async def metrics(raft: Node) -> PlainTextResponse:
    return PlainTextResponse(raft.metrics())


@app.exception_handler(RaftError)
async def failed(request: Request, error: RaftError) -> JSONResponse:
    return JSONResponse({"detail": str(error)}, status_of(error))


def status_of(error: RaftError) -> int:
    if isinstance(error, Refused) and error.code in REFUSALS:
        return REFUSALS[error.code]
    if error.committed and not isinstance(error, ApplyError):
        return 202  # the write succeeded, and only its return value is lost
    if error.retryable:
        return 503  # nothing was written, so a retry is safe
    if error.committed is None:
        return 504  # the write may or may not have happened
    if isinstance(error, InvalidArgument):
        return 400
    return 500
