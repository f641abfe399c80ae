"""`connect_blocking`: a client for threads, forked workers and scripts. The nodes run on the test's event
loop, and the client elsewhere: in threads, or in programs of their own."""

from __future__ import annotations

import asyncio
import gc
import http.server
import inspect
import json
import os
import pickle
import shlex
import signal
import subprocess
import sys
import textwrap
import threading
import time
import typing
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from blocking_accounts import Accounts
from child_environment import environment
from cluster import free_addrs
from doc_examples import blocks, three_in, workspace_in
from leader_failures import Failure
from locations import ROOT
from processes import Process, run_command
from stores import KeyValue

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
from raftify_ffi._client.blocking import BlockingAt, BlockingClient, BlockingMembers, BlockingWithin
from raftify_ffi._client.selections import ClientAt, Within
from raftify_ffi._model.members import MemberChanges
from raftify_ffi.testing import RaftClusters

PATIENCE = 60.0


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


class Program:
    """A program that uses the client, in a file of its own. `ADDRS` are the addresses of the nodes."""

    def __init__(self, directory: Path, addrs: dict[int, str], text: str) -> None:
        head = f"""
            import os, signal, sys, threading, time
            from raftify_ffi import RaftError, connect_blocking
            from blocking_accounts import Accounts
            ADDRS = {list(addrs.values())!r}
        """
        self.directory = directory
        (directory / "program.py").write_text(textwrap.dedent(head) + textwrap.dedent(text))
        # Since 3.12, Python warns of every fork of a process with threads.
        warnings = ["-W", "error::ResourceWarning", "-W", "ignore::DeprecationWarning"]
        self.command = [sys.executable, *warnings, "program.py"]

    async def run(self) -> subprocess.CompletedProcess[str]:
        return await asyncio.to_thread(run_command, self.command, self.directory, environment(), PATIENCE)

    def start(self) -> Process:
        return Process(self.command, self.directory, environment())


# ---- calls


async def test_any_number_of_threads_use_one_client(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Accounts, nodes=3)

    def work() -> None:
        with connect_blocking(*cluster.addrs.values()) as client, ThreadPoolExecutor(8) as pool:
            results = list(pool.map(lambda _: client.within(PATIENCE).call(Accounts.deposit, "ann"), range(200)))
            assert sorted(results) == list(range(1, 201))
            with pytest.raises(Refused, match="not enough money") as caught:
                client.call(Accounts.withdraw, "ann", 201)
            assert caught.value.code == "poor"
            assert client.status().voters == (1, 2, 3)

    await asyncio.to_thread(work)


async def test_a_batch_returns_each_outcome_and_members_can_be_changed(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(KeyValue, nodes=1)
    first, second = free_addrs(2)

    def work() -> None:
        with connect_blocking(*cluster.addrs.values()) as client:
            commands = iter([b"a=1", b"\xff", b"a=2"])
            old, failed, new = client.propose_many(commands, timeout=PATIENCE, return_exceptions=True)
            assert (old, new) == (b"", b"1") and isinstance(failed, RaftError)
            client.members.add(2, first, learner=True, timeout=PATIENCE)
            client.members.update_address(2, second, timeout=PATIENCE)

    await asyncio.to_thread(work)
    await cluster[1].raft.read(timeout=PATIENCE)
    assert (cluster[1].status.learners, cluster[1].status.peers[2].addr) == ((2,), second)


async def test_the_commands_of_a_part_are_called_there(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Shops, nodes=1)

    def work() -> None:
        with connect_blocking(*cluster.addrs.values()) as client:
            north = client.at("tickets", "north")
            assert [north.call(Tickets.sell), north.within(PATIENCE).call(Tickets.sell)] == [1, 2]
            counts = north.watch(Tickets.count, 10)
            assert next(counts) == 12
            north.call(Tickets.sell)
            assert next(counts) == 13
            with pytest.raises(InvalidArgument, match="kept"):
                north.watch(Tickets.count, "10")  # type: ignore[arg-type]
            with pytest.raises(InvalidArgument, match="the name of a part"):
                client.at()

    await asyncio.to_thread(work)


async def test_a_store_of_bytes_is_proposed_to_and_its_members_changed(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(KeyValue, nodes=3)

    def work() -> None:
        with connect_blocking(*cluster.addrs.values(), session=True) as client:
            assert client.propose(b"a=1", timeout=PATIENCE) == b""
            follower = next(node for node in (1, 2) if node != client.status().leader_id)
            client.members.demote(follower, timeout=PATIENCE)
            assert client.status().learners == (follower,)
            assert client.snapshot().index > 0
            with pytest.raises(InvalidArgument, match="timeout="):
                client.propose(b"a=1", timeout=-1)
            with pytest.raises(InvalidArgument, match="timeout="):
                client.within(-1)

    await asyncio.to_thread(work)
    assert cluster.leader.store.data == {"a": "1"}


async def test_a_failed_leader_is_followed_by_the_next_and_each_call_counts_once(
    raft_cluster: RaftClusters, failure: Failure
) -> None:
    cluster = await raft_cluster(Accounts, nodes=3)
    results: list[int] = []
    halfway = asyncio.Event()
    loop = asyncio.get_running_loop()

    def work() -> None:
        with connect_blocking(*cluster.addrs.values()) as client:
            for number in range(40):
                if number == 20:
                    loop.call_soon_threadsafe(halfway.set)
                results.append(client.within(PATIENCE).call(Accounts.deposit, "ann"))

    working = asyncio.create_task(asyncio.to_thread(work))
    await halfway.wait()
    await failure.fail(cluster.leader)
    await working
    assert results == list(range(1, 41))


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
                call.result(PATIENCE)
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
    thread.join(PATIENCE)
    assert thread._thread is not None and not thread._thread.is_alive()


async def test_a_program_ends_in_order_without_a_close(tmp_path: Path, raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Accounts, nodes=1)
    text = """
        client = connect_blocking(*ADDRS)
        def beat():
            while True:
                client.call(Accounts.deposit, "beats")
        threading.Thread(target=beat, daemon=True).start()
        nowhere = connect_blocking("NOWHERE")
        threading.Thread(target=nowhere.propose, args=(b"a",), kwargs={"timeout": None}, daemon=True).start()
        client.call(Accounts.deposit, "ann")
        print(client.call(Accounts.deposit, "ann"))
    """.replace("NOWHERE", free_addrs(1)[0])
    done = await Program(tmp_path, cluster.addrs, text).run()
    assert (done.returncode, done.stdout, done.stderr) == (0, "2\n", "")


async def test_ctrl_c_interrupts_a_call_and_takes_it_back(tmp_path: Path, raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Accounts, nodes=3)
    text = """
        client = connect_blocking(ADDRS[0])
        client.call(Accounts.deposit, "ann")
        print("alone", flush=True)
        sys.stdin.readline()
        threading.Timer(0.5, print, ["waits"], {"flush": True}).start()
        try:
            client.within(None).call(Accounts.deposit, "ann", 100)
        except KeyboardInterrupt:
            print("interrupted", flush=True)
        sys.stdin.readline()
        print("balance", client.within(60).call(Accounts.deposit, "ann"), flush=True)
    """
    program = Program(tmp_path, {1: cluster.addrs[1]}, text).start()
    with program:
        await asyncio.to_thread(program.wait_for_line, "alone", PATIENCE)
        stdin = program._process.stdin
        assert stdin is not None
        for node in cluster.nodes[1:]:
            await node.kill()
        stdin.write("\n")
        stdin.flush()
        await asyncio.to_thread(program.wait_for_line, "waits", PATIENCE)
        program.interrupt(signal.SIGINT)
        await asyncio.to_thread(program.wait_for_line, "interrupted", PATIENCE)
        for node in cluster.nodes[1:]:
            await node.start()
        stdin.write("\n")
        stdin.flush()
        said = await asyncio.to_thread(program.wait_for_line, "balance", PATIENCE)
        assert await asyncio.to_thread(program.wait, PATIENCE) == 0
    # The node may have had the command when it was taken back.
    assert said in ("balance 2", "balance 102")


async def test_a_watch_goes_on_after_ctrl_c_and_in_a_forked_child(tmp_path: Path, raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Accounts, nodes=1)
    text = """
        client = connect_blocking(*ADDRS)
        totals = client.watch(Accounts.total)
        print(next(totals), flush=True)
        threading.Timer(0.5, os.kill, [os.getpid(), signal.SIGINT]).start()
        try:
            next(totals)
        except KeyboardInterrupt:
            client.call(Accounts.deposit, "ann")
        print(next(totals), flush=True)
        child = os.fork()
        if child == 0:
            print(next(totals), flush=True)
            client.call(Accounts.deposit, "ann")
            os._exit(0)
        print(next(totals), os.waitpid(child, 0)[1], flush=True)
    """
    done = await Program(tmp_path, cluster.addrs, text).run()
    assert (done.returncode, done.stdout, done.stderr) == (0, "0\n1\n1\n2 0\n", "")


# ---- forks


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
@pytest.mark.parametrize("used_before", [False, True])
async def test_a_forked_worker_uses_the_client_of_its_parent(
    tmp_path: Path, raft_cluster: RaftClusters, used_before: bool
) -> None:
    cluster = await raft_cluster(Accounts, nodes=1)
    text = f"""
        client = connect_blocking(*ADDRS)
        if {used_before}:
            client.call(Accounts.deposit, "ann", 0)
            def beat():
                while True:
                    client.call(Accounts.deposit, "beats")
            threading.Thread(target=beat, daemon=True).start()
        children = []
        for _ in range(4):
            children.append(os.fork())
            if children[-1] == 0:
                for _ in range(5):
                    client.call(Accounts.deposit, "ann")
                client.close()
                sys.exit(7)
        for _ in range(5):
            client.call(Accounts.deposit, "ann")
        assert [os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) for child in children] == [7] * 4
        print(client.call(Accounts.deposit, "ann", 0))
    """
    done = await Program(tmp_path, cluster.addrs, text).run()
    assert (done.returncode, done.stdout, done.stderr) == (0, "25\n", "")


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
async def test_the_processes_of_a_pool_use_the_client_of_their_parent(
    tmp_path: Path, raft_cluster: RaftClusters
) -> None:
    cluster = await raft_cluster(Accounts, nodes=1)
    text = """
        import multiprocessing
        client = connect_blocking(*ADDRS)
        client.call(Accounts.deposit, "ann", 0)
        def work(number):
            return client.call(Accounts.deposit, "ann", number)
        with multiprocessing.get_context("fork").Pool(3) as pool:
            results = pool.map(work, [1] * 12)
        print(sorted(results) == list(range(1, 13)))
    """
    done = await Program(tmp_path, cluster.addrs, text).run()
    assert (done.returncode, done.stdout, done.stderr) == (0, "True\n", "")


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


async def test_a_cell_of_a_notebook_may_call(tmp_path: Path, raft_cluster: RaftClusters) -> None:
    pytest.importorskip("IPython")
    cluster = await raft_cluster(Accounts, nodes=1)
    text = """
        import asyncio
        from IPython.core.interactiveshell import InteractiveShell
        shell = InteractiveShell.instance()
        shell.user_ns.update(client=connect_blocking(*ADDRS), Accounts=Accounts)
        async def kernel():
            text = 'print(client.call(Accounts.deposit, "ann"))'
            cell = await shell.run_cell_async(text, transformed_cell=shell.transform_cell(text))
            cell.raise_error()
            try:
                client = shell.user_ns["client"].status()
            except RaftError as error:
                print("between cells:", type(error).__name__)
        asyncio.run(kernel())
    """
    done = await Program(tmp_path, cluster.addrs, text).run()
    assert done.stdout == "1\nbetween cells: InvalidArgument\n", done.stderr


@pytest.mark.smoke
def test_the_programs_of_the_guide_do_what_it_says(tmp_path: Path) -> None:
    page = {block.directive: block for block in blocks(ROOT / "docs" / "guides" / "clients.md")}
    program, shell = page["save colours.py"], page["run beside the cluster"]
    workspace = workspace_in(tmp_path)
    (tmp_path / program.directive.removeprefix("save ")).write_text(workspace.adapt(program.text))
    with three_in(workspace), workspace.start("python colours.py") as script:
        assert [script.wait_for_line("", PATIENCE) for _ in range(3)] == ["None", "red", "green"]
        assert script.wait(PATIENCE) == 0
        for line, result in zip(shell.text.splitlines(), ["blue", {"colour": "red"}]):
            done = run_command(shlex.split(workspace.adapt(line)), tmp_path, workspace.environment(), PATIENCE)
            assert done.returncode == 0, done.stderr
            told = json.loads(done.stdout)
            assert told == result or told.items() >= result.items()


def test_type_checkers_know_arguments_and_results() -> None:
    assert typing.get_type_hints(raftify_ffi.connect_blocking)["return"] is BlockingClient
