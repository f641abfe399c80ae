"""The context variables that a query sees, on each of its routes."""

import asyncio
import math
from contextvars import ContextVar, copy_context

import pytest

from raftify_ffi import Raft, RaftServiceClient, Replicated, query
from raftify_ffi._apply import fast_queries, query_threads
from support.harness import one_node, quick_config

TENANT = ContextVar("tenant", default="public")
TENANTS = ["ann", "bob", "eve"]


class Shop(Replicated):
    @query
    def tenant(self) -> str:
        return TENANT.get()

    @query
    def replace_tenant(self) -> str:
        tenant = TENANT.get()
        TENANT.set("replaced")
        return tenant


@pytest.fixture(autouse=True, params=["on a thread", "on the loop", "without threads"])
def route_of_repeated_queries(request, monkeypatch):
    monkeypatch.setattr(fast_queries, "_FAST_QUERY_S", math.inf if request.param == "on the loop" else 0)
    if request.param == "without threads":
        monkeypatch.setattr(query_threads, "_MAX_THREADS", 0)


async def test_each_query_of_a_batch_sees_its_caller_on_any_loop(tmp_path):
    async def request(tenant):
        TENANT.set(tenant)
        return [await raft.call(Shop.tenant), await raft.call(Shop.tenant), await raft.read(lambda _: TENANT.get())]

    async def requests():
        return await asyncio.gather(*map(request, TENANTS))

    expected = [[tenant] * 3 for tenant in TENANTS]
    async with one_node(tmp_path, Shop()) as raft:
        assert await requests() == expected
        assert await asyncio.to_thread(asyncio.run, requests()) == expected


def test_a_query_on_a_blocking_node_sees_its_caller(tmp_path):
    def request(tenant):
        TENANT.set(tenant)
        return raft.call(Shop.tenant), raft.read(lambda _: TENANT.get())

    with Raft.build_blocking(1, "127.0.0.1:0", Shop(), quick_config(tmp_path)) as raft:
        for tenant in TENANTS:
            assert copy_context().run(request, tenant) == (tenant, tenant)


async def test_watches_and_the_queries_of_clients_see_the_context_of_the_start(tmp_path):
    TENANT.set("start")
    async with one_node(tmp_path, Shop()) as raft, RaftServiceClient.connect(raft.addr) as client:
        TENANT.set("ann")
        for caller in (raft, client):
            assert await asyncio.gather(raft.call(Shop.tenant), client.call(Shop.tenant)) == ["ann", "start"]
            assert await anext(caller.watch(Shop.tenant)) == "start"


async def test_a_query_changes_only_its_own_copy(tmp_path):
    TENANT.set("ann")
    async with one_node(tmp_path, Shop()) as raft, RaftServiceClient.connect(raft.addr) as client:
        for caller in (raft, client) * 3:
            assert await caller.call(Shop.replace_tenant) == "ann"
