"""`connect_blocking`: a client for threads, forked workers and scripts. The nodes run on the test's event
loop, and the client elsewhere: in threads, or in programs of their own."""

import asyncio
import gc
import http.server
import inspect
import pickle
import threading
import time
import typing
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import raftify_ffi
from raftify_ffi import (
    Closed,
    InvalidArgument,
    InvalidConfig,
    RaftError,
    RaftServiceClient,
    Refused,
    Replicated,
    TlsConfig,
    TlsError,
    command,
    connect_blocking,
    query,
)
from raftify_ffi._calls.selections import ClientAt, Within
from raftify_ffi._client.blocking import BlockingAt, BlockingClient, BlockingMembers, BlockingWithin
from raftify_ffi._model.members import MemberChanges
from raftify_ffi.testing import RaftClusters
from support.harness import free_addrs
from support.polling import TIMEOUT
from support.state_machines.blocking_accounts import Accounts
from support.state_machines.stores import KeyValue


class Tickets(Replicated):
    sold: int

    def __init__(self) -> None:
        self.sold = 0

    @command
    def sell(self) -> int:
        self.sold += 1
        return self.sold

    @query
    def count(self, kept: int = 0) -> int:
        return self.sold + kept


class Shops(Replicated):
    tickets: dict[str, Tickets]

    def __init__(self) -> None:
        self.tickets = {}


# ---- calls


async def test_a_batch_returns_each_outcome_and_members_can_be_changed(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(KeyValue, nodes=1)
    first, second = free_addrs(2)

    def work() -> None:
        with connect_blocking(*cluster.addrs.values()) as client:
            commands = iter([b"a=1", b"\xff", b"a=2"])
            old, failed, new = client.propose_many(commands, timeout=TIMEOUT, return_exceptions=True)
            assert (old, new) == (b"", b"1") and isinstance(failed, RaftError)
            client.members.add(2, first, learner=True, timeout=TIMEOUT)
            client.members.update_address(2, second, timeout=TIMEOUT)

    await asyncio.to_thread(work)
    await cluster[1].raft.read(timeout=TIMEOUT)
    assert (cluster[1].status.learners, cluster[1].status.peers[2].addr) == ((2,), second)


async def test_the_commands_of_a_part_are_called_there(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Shops, nodes=1)

    def work() -> None:
        with connect_blocking(*cluster.addrs.values()) as client:
            north = client.at("tickets", "north")
            assert [north.call(Tickets.sell), north.within(TIMEOUT).call(Tickets.sell)] == [1, 2]
            counts = north.watch(Tickets.count, 10)
            assert next(counts) == 12
            north.call(Tickets.sell)
            assert next(counts) == 13
            with pytest.raises(InvalidArgument, match="kept"):
                north.watch(Tickets.count, "10")  # type: ignore[arg-type]
            with pytest.raises(InvalidArgument, match="the name of a part"):
                client.at()

    await asyncio.to_thread(work)


def test_the_names_and_arguments_are_those_of_the_async_client() -> None:
    #: The names that earlier releases had, and those that the two ways to begin have.
    other = {"build", "connect", "leave_joint", "send_message", "set_peers", "prepare_propose", "prepare_message"}
    other |= {"prepare_change_config", "prepare_conf_change", "prepare_send_message"}

    def public(kind: type[Any]) -> set[str]:
        return {name for name in dir(kind) if not name.startswith("_")}

    assert public(RaftServiceClient) - other == public(BlockingClient)
    assert public(MemberChanges) == public(BlockingMembers) | {"close", "send", "throw"} & public(MemberChanges)
    *shared, only_blocking = inspect.signature(connect_blocking).parameters.values()
    assert shared == [*inspect.signature(RaftServiceClient.connect).parameters.values()]
    assert only_blocking.name == "allow_in_event_loop"
    assert public(ClientAt) == public(BlockingAt)
    assert public(Within) == public(BlockingWithin)
    pairs = ((BlockingClient, RaftServiceClient), (BlockingMembers, MemberChanges), (BlockingAt, ClientAt))
    for ours, theirs in pairs:
        for name in public(ours) - {"members"}:
            mine = inspect.signature(getattr(ours, name)).parameters.values()
            its = inspect.signature(getattr(theirs, name)).parameters.values()
            assert [(one.name, one.kind) for one in mine] == [(one.name, one.kind) for one in its], name


# ---- what cannot be answered


async def test_an_address_where_no_node_is_ends_by_the_deadline(tmp_path: Path) -> None:
    class Page(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_error(404)

        def log_message(self, *_: object) -> None:
            pass

    def work() -> None:
        with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Page) as server:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            for addr in (free_addrs(1)[0], f"127.0.0.1:{server.server_port}"):
                with connect_blocking(addr) as client, pytest.raises(RaftError, match=addr) as caught:
                    client.within(0.5).call(Accounts.deposit, "ann")
                assert caught.value.committed is False
            server.shutdown()

    await asyncio.to_thread(work)


async def test_a_cluster_of_another_class_refuses_the_call_by_name(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Tickets, nodes=1)

    def work() -> None:
        with connect_blocking(*cluster.addrs.values()) as client:
            with pytest.raises(Refused, match="Accounts") as caught:
                client.call(Accounts.deposit, "ann")
            assert caught.value.committed is False
            assert client.call(Tickets.sell) == 1

    await asyncio.to_thread(work)


def test_wrong_arguments_are_told_before_anything_is_opened() -> None:
    with pytest.raises(InvalidArgument, match="no address"):
        connect_blocking()
    with pytest.raises(InvalidConfig, match="addr"):
        connect_blocking("nowhere")
    nodes = {1: "127.0.0.1:7001", 2: "127.0.0.1:7002"}
    for forgotten in ([nodes], [nodes.values()], nodes):
        with pytest.raises(InvalidConfig, match=r"connect\(\*NODES.values\(\)\)"):
            connect_blocking(*forgotten)  # type: ignore[arg-type]


# ---- ends


def test_a_close_ends_the_calls_of_other_threads() -> None:
    client = connect_blocking(*free_addrs(1))
    with ThreadPoolExecutor(4) as pool:
        waiting = [pool.submit(client.propose, b"a=1", timeout=None) for _ in range(4)]
        while (thread := client._threads.existing()) is None or len(thread._calls) < 4:
            time.sleep(0.01)
        client.close()
        for call in waiting:
            with pytest.raises(Closed):
                call.result(TIMEOUT)
    client.close()
    with pytest.raises(Closed, match="the client is closed"):
        client.status()


def test_a_client_that_nobody_has_any_more_leaves_no_thread() -> None:
    client = connect_blocking(*free_addrs(1))
    with pytest.raises(RaftError):
        client.status(timeout=0.01)
    thread = client._threads.existing()
    del client
    gc.collect()
    thread.join(TIMEOUT)
    assert thread._thread is not None and not thread._thread.is_alive()


# ---- forks


def test_a_client_that_is_sent_to_another_process_begins_anew_there(tmp_path: Path) -> None:
    addr = free_addrs(1)[0]
    tls = TlsConfig(cert=tmp_path / "cert.pem", key=tmp_path / "key.pem", ca=tmp_path / "ca.pem")
    with pytest.raises(TlsError, match=r"cert\.pem"), connect_blocking(addr, tls=tls, session=True) as client:
        pass
    client = connect_blocking(addr, tls=tls, session=True)
    twin = pickle.loads(pickle.dumps(client))
    assert repr(twin) == repr(client) == f"<BlockingClient of {addr}>"
    with pytest.raises(TlsError, match=r"cert\.pem"):
        twin.status()


# ---- where it cannot wait


async def test_inside_an_event_loop_it_says_what_to_use_instead() -> None:
    client = connect_blocking(*free_addrs(1))
    calls: list[Callable[[], Any]] = [client.__enter__, client.status, lambda: client.propose(b"")]
    calls += [lambda: client.call(Accounts.deposit, "ann"), lambda: client.members.remove(1)]
    for call in calls:
        with pytest.raises(InvalidArgument, match=r"would block the event loop.*RaftServiceClient\.connect"):
            call()
    assert client._threads.existing() is None


async def test_inside_a_store_it_refuses_what_would_wait_for_the_store(raft_cluster: RaftClusters) -> None:
    class Asks(KeyValue):
        def apply(self, data: bytes) -> bytes:
            with pytest.raises(RaftError, match=r"propose\(\) would deadlock inside the store's apply"):
                client.propose(b"")
            return b"asked"

    client = connect_blocking(*free_addrs(1))
    cluster = await raft_cluster(Asks, nodes=1)
    assert await cluster.propose(b"a=1") == b"asked"


def test_type_checkers_know_arguments_and_results() -> None:
    assert typing.get_type_hints(raftify_ffi.connect_blocking)["return"] is BlockingClient
