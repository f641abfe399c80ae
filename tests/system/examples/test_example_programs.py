"""The programs that people copy, each as three processes on which nodes, workers and owners of locks are killed; and their
state machines alone."""

import asyncio
import functools
import importlib.util
import json
import os
import re
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from raftify_ffi import InvalidArgument, RaftServiceClient, Refused
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import check, jobs_of
from support.harness import Launch, ProcessCluster, ProcessNode
from support.locations import ROOT
from support.plugins.leader_failures import Failure
from support.plugins.skips import need
from support.polling import TIMEOUT, eventually, until
from support.running.cli_runner import run_line
from support.running.doc_examples import blocks
from support.running.processes import Process, free_ports, run_command

PROGRAMS = ROOT / "examples" / "programs"
GUIDE = blocks(PROGRAMS / "README.md")


def module(name: str) -> ModuleType:
    """Returns a program as a module. Other tests have programs of the same names."""
    known = f"example_{name}"
    if known not in sys.modules:
        spec = importlib.util.spec_from_file_location(known, PROGRAMS / f"{name}.py")
        assert spec is not None and spec.loader is not None
        sys.modules[known] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(sys.modules[known])
    return sys.modules[known]


class Programs:
    """A directory with copies of the programs, in which free ports replace theirs."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self._stack = stack
        ports = free_ports(6)
        names = ["7001", "7002", "7003", "8001", "8002", "8003"]
        self._ports = dict(zip(names, map(str, ports), strict=True))
        self.addrs = [f"127.0.0.1:{port}" for port in ports[:3]]
        self.web = {node: f"http://127.0.0.1:{port}" for node, port in enumerate(ports[3:], start=1)}
        for path in PROGRAMS.glob("*.py"):
            text = path.read_text().replace("port=8000 + node", f"port={dict(enumerate(ports[3:], start=1))}[node]")
            (directory / path.name).write_text(self.adapt(text))

    def adapt(self, text: str) -> str:
        return re.sub(r"\b(?:700|800)[123]\b", lambda match: self._ports[match[0]], text)

    def run(self, *command: str) -> Process:
        """Starts a program, which ends with the test."""
        return self._stack.enter_context(
            Process([sys.executable, *command], self.directory, {**os.environ, "PYTHONUNBUFFERED": "1"})
        )

    def start(self, program: str, ready: str | None = None) -> ProcessCluster:
        """Runs a program as three nodes, which end with the test."""

        def launch(node: ProcessNode) -> Launch:
            return Launch([sys.executable, "-u", program, str(node.id)], ready=ready)

        return self._stack.enter_context(ProcessCluster(self.directory, launch, dict(enumerate(self.addrs, start=1))))

    def client(self) -> RaftServiceClient:
        return RaftServiceClient.connect(*self.addrs)

    def shell(self, directive: str) -> list[str]:
        """Runs a block of the guide, and returns the output of each of its commands."""
        (block,) = [block for block in GUIDE if block.directive == directive]
        said = []
        for line in block.text.splitlines():
            done = run_line(self.adapt(line), self.directory)
            assert done.returncode == 0, f"{line}\n{done.stdout}{done.stderr}"
            said.append(done.stdout.strip())
        return said

    def script(self, directive: str) -> Process:
        """Starts a Python program of the guide."""
        (block,) = [block for block in GUIDE if block.directive == directive]
        (self.directory / "script.py").write_text(self.adapt(block.text))
        return self.run("script.py")


@pytest.fixture
def programs(tmp_path: Path) -> Iterator[Programs]:
    with ExitStack() as stack:
        yield Programs(tmp_path, stack)


def test_every_program_of_the_guide_is_run() -> None:
    run = {"while accounts.py runs", "with locks.py", "with jobs.py", "while sql.py runs", "while web_service.py runs"}
    assert {block.directive for block in GUIDE if block.directive} == run


# ---- accounts ----------------------------------------------------------------------------------------------------------------------------


def test_no_account_is_overdrawn() -> None:
    accounts = module("accounts").Accounts()
    accounts.deposit("ann", 30)
    with pytest.raises(Refused) as refusal:
        accounts.withdraw("ann", 31)
    assert (refusal.value.code, refusal.value.data) == ("overdrawn", {"balance": 30})
    with pytest.raises(InvalidArgument, match="amount"):
        accounts.deposit("ann", -31)
    assert accounts.withdraw("ann", 30) == 0


@pytest.mark.deep
async def test_concurrent_withdrawals_take_the_balance_once_while_the_leader_dies(
    programs: Programs, failure: Failure
) -> None:
    accounts = module("accounts").Accounts
    cluster = programs.start("accounts.py")
    assert programs.shell("while accounts.py runs") == ["30", "20", "20"]
    leader = cluster.leader()

    async with programs.client() as client:
        calls = [asyncio.ensure_future(client.within(TIMEOUT).call(accounts.withdraw, "ann", 1)) for _ in range(30)]
        await asyncio.sleep(0)  # start the calls
        failure.fail_process(leader.process)
        outcomes = await asyncio.gather(*calls, return_exceptions=True)

    assert sorted(one for one in outcomes if isinstance(one, int)) == list(range(20))
    assert [one.code for one in outcomes if isinstance(one, Refused)] == ["overdrawn"] * 10


# ---- locks -----------------------------------------------------------------------------------------------------------------------------


def test_a_lock_passes_on_first_come_first_served_with_higher_tokens() -> None:
    locks = module("locks").Locks()
    first = locks.claim("a", "ann", 10.0)
    assert locks.claim("a", "bob", 10.0) is None
    assert locks.claim("a", "cid", 30.0) is None
    locks.raft.now += 9
    assert locks.claim("a", "ann", 10.0) == first, "renewed, with the same token"
    locks.raft.now += 9
    assert locks.claim("a", "cid", 30.0) is None
    locks.release("a", "ann")
    second = locks.claim("a", "cid", 30.0)
    assert second > first, "bob has not said for ten seconds that he waits"
    assert locks.claim("a", "bob", 10.0) is None
    locks.raft.now += 31
    third = locks.claim("a", "dora", 10.0)
    assert third > second
    assert locks.claim("a", "cid", 10.0) is None, "the lock that was lost is not taken back"
    for owner in ("dora", "cid"):
        locks.release("a", owner)
    assert len(locks.queues) == 0


def test_the_stored_waiters_keep_their_order() -> None:
    locks = module("locks").Locks()
    assert [locks.claim("a", owner, 10.0) is not None for owner in ("cid", "bob", "ann")] == [True, False, False]
    locks.release("a", "cid")
    assert [locks.claim("a", owner, 10.0) is not None for owner in ("ann", "bob")] == [False, True]


@pytest.mark.deep
async def test_one_owner_at_a_time_has_the_lock_while_the_leader_dies(programs: Programs, failure: Failure) -> None:
    cluster = programs.start("locks.py")
    # mkdir fails if another owner is there.
    alone = "mkdir busy && echo has $TOKEN && sleep 0.5 && rmdir busy"
    owners = [programs.run("locks.py", "shelf", "sh", "-c", alone) for _ in range(5)]
    owners[0].wait_for_line("has ")
    failure.fail_process(cluster.leader().process)
    for owner in owners:
        assert owner.wait(TIMEOUT) == 0, owner.text()
    script = programs.script("with locks.py")
    script.wait_for_line("saved with token")
    assert script.wait(TIMEOUT) == 0


@pytest.mark.deep
async def test_the_lock_of_an_owner_that_is_killed_passes_on_and_a_lost_lock_ends_the_work(programs: Programs) -> None:
    cluster = programs.start("locks.py")
    # `read` ends with the standard input, which outlives the owner and not the test.
    hold = ("locks.py", "shelf", "sh", "-c", "echo has $TOKEN; read line")
    first = programs.run(*hold)
    token = int(first.wait_for_line("has ").split()[1])
    second = programs.run(*hold)
    first.kill()
    assert int(second.wait_for_line("has ").split()[1]) > token
    for node in (1, 2):
        cluster[node].kill(settle=False)
    assert second.wait(TIMEOUT) != 0
    second.wait_for_line("lost the lock shelf: ")


# ---- jobs ------------------------------------------------------------------------------------------------------------------------------


def test_an_upload_stores_its_row_and_puts_its_job() -> None:
    kind = module("jobs").Photos
    photos = kind()
    photos.upload("cat.jpg")
    assert (photos.state("cat.jpg"), photos.state("dog.jpg")) == ("uploaded", None)
    assert [job.value for job in jobs_of(photos, kind.uploads)] == ["cat.jpg"]


WORKER = """
import asyncio, sys
from jobs import NODES, work
from raftify_ffi import RaftServiceClient

async def do(job):
    print("begins", job)
    if job == sys.argv[1]:
        await asyncio.Event().wait()
    print("has done", job)

async def main():
    async with RaftServiceClient.connect(*NODES.values()) as client:
        await work(client, do, lease=3.0)

asyncio.run(main())
"""


@pytest.mark.deep
async def test_every_job_is_done_although_a_worker_and_the_leader_die(programs: Programs, failure: Failure) -> None:
    photos = module("jobs").Photos
    cluster = programs.start("jobs.py")
    (programs.directory / "worker.py").write_text(WORKER)
    names = [f"job-{number}" for number in range(20)]
    async with programs.client() as client:
        for name in names[:10]:
            await client.within(TIMEOUT).call(photos.upload, name)
        one = programs.run("worker.py", "job-3")
        one.wait_for_line("begins job-3")
        one.kill()
        other = programs.run("worker.py", "")
        failed = cluster.leader()
        failure.fail_process(failed.process)
        for name in names[10:]:
            await client.within(TIMEOUT).call(photos.upload, name)

        async def are_resized() -> bool:
            return {await client.within(TIMEOUT).call(photos.state, name) for name in names} == {"resized"}

        await until(are_resized)
    other.wait_for_output("has done job-3")
    other.kill()  # or it could take the job of the guide's script
    failed.restart()
    programs.script("with jobs.py").wait_for_line("resized cat.jpg")


# ---- sql -------------------------------------------------------------------------------------------------------------------------------


def rows_of(path: Path) -> list[Any]:
    with closing(sqlite3.connect(path)) as db:
        return db.execute("SELECT * FROM stock ORDER BY item").fetchall()


@pytest.mark.deep
async def test_the_database_has_the_same_rows_on_every_node_after_a_failover(
    programs: Programs, failure: Failure
) -> None:
    cluster = programs.start("sql.py")
    assert json.loads(programs.shell("while sql.py runs")[-1]) == [{"number": 3}]
    failed = cluster.leader()
    failure.fail_process(failed.process)
    async with programs.client() as client:
        db = SqliteStore.on(client)
        for number in range(50):
            await db.execute("INSERT INTO stock VALUES (?, ?)", [f"table-{number}", number], timeout=TIMEOUT)
        failed.restart()
        assert await db.query("SELECT count(*) FROM stock", timeout=TIMEOUT) == [(51,)]

    def same() -> bool:
        first, *others = [rows_of(programs.directory / f"{node}.sqlite") for node in (1, 2, 3)]
        return len(first) == 51 and all(other == first for other in others)

    eventually("all nodes have the same rows", same)


# ---- batteries -------------------------------------------------------------------------------------------------------------------------


def test_the_set_has_each_member_once() -> None:
    batteries = module("batteries").Batteries()
    for name in ("bob", "ann", "cid", "ann"):
        batteries.join(name)
    for name in ("bob", "dora"):
        batteries.leave(name)
    assert list(batteries.members) == ["ann", "cid"]


@pytest.mark.deep
async def test_each_call_counts_once_while_the_leader_dies(programs: Programs, failure: Failure) -> None:
    kind = module("batteries").Batteries
    cluster = programs.start("batteries.py")

    async def count(client: RaftServiceClient) -> int:
        """Adds 50 to the counter, and as much as it can to the text by compare-and-set."""
        done = 0
        for seen in range(50):
            await client.within(TIMEOUT).call(kind.add, "calls")
            old = None if seen == 0 else str(seen)
            if await client.within(TIMEOUT).call(kind.replace, "number", old, str(seen + 1)):
                done += 1
        return done

    async with programs.client() as one, programs.client() as other:
        await one.within(TIMEOUT).call(kind.add, "calls", 0)
        counting = [asyncio.create_task(count(client)) for client in (one, other, one, other)]
        failure.fail_process((await asyncio.to_thread(cluster.leader)).process)
        done = sum(await asyncio.gather(*counting))
        assert await one.within(TIMEOUT).call(kind.add, "calls", 0) == 200
        assert await one.within(TIMEOUT).call(kind.replace, "number", str(done), "over"), done


# ---- the web service -------------------------------------------------------------------------------------------------------------------


@pytest.mark.deep
async def test_what_was_put_on_one_node_is_read_on_the_others_after_its_death(
    programs: Programs, failure: Failure
) -> None:
    need("curl")
    cluster = programs.start("web_service.py", ready="Running on")
    assert programs.shell("while web_service.py runs")[-1] == '"blue"'
    failure.fail_process(cluster[1].process)
    for node in (2, 3):
        read = functools.partial(run_command, ["curl", "-s", f"{programs.web[node]}/colour"], programs.directory)
        eventually(f"node {node} answers", lambda read=read: read().stdout == '"blue"')


# ---- all -------------------------------------------------------------------------------------------------------------------------------


@pytest.mark.deep
def test_the_datastores_survive_snapshots() -> None:
    locks, photos, batteries = module("locks").Locks, module("jobs").Photos, module("batteries").Batteries
    check(
        locks,
        [
            (locks.claim, "a", "ann", 10.0),
            (locks.claim, "a", "bob", 10.0),
            (locks.release, "a", "ann"),
            (locks.claim, "a", "bob", 10.0),
            (locks.release, "a", "bob"),
        ],
    )
    check(photos, [(photos.upload, "a"), (photos.upload, "b"), (photos.mark_resized, "a"), (photos.state, "a")])
    check(
        batteries,
        [
            (batteries.add, "visits", 2),
            (batteries.put, "colour", "red"),
            (batteries.replace, "colour", "red", "blue"),
            (batteries.replace, "colour", "red", "green"),
            (batteries.get, "colour"),
            *((batteries.join, name) for name in ("ann", "bob", "cid")),
            (batteries.leave, "bob"),
        ],
    )
