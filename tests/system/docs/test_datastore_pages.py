"""The examples of docs/classes.md do what the page says, and `desk.py` goes through the edits of docs/versions.md and its guide."""

import asyncio
import signal
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from types import ModuleType
from typing import Any
from uuid import uuid4

import pytest

from raftify_ffi import UniqueViolation, kit
from raftify_ffi.testing import advance_time
from support.harness import one_node
from support.polling import TIMEOUT
from support.restarts.recipe import Page
from support.running.cli_runner import answer
from support.running.doc_examples import Workspace, patched, run_block, workspace_in
from support.running.source_modules import module_of

CLASSES = Page("docs/classes.md")
VERSIONS = Page("docs/versions.md")
MIGRATIONS = Page("docs/guides/datastore-migrations.md")
DESK = CLASSES.code("save desk.py")

#: What the page's excerpts leave out.
PRELUDE = """
import itertools
from dataclasses import dataclass
from datetime import datetime
from typing import Annotated
from uuid import UUID

from raftify_ffi import Datastore, Index, Outbox, Table, Timed, Unique, command, query

@dataclass
class User:
    email: str

@dataclass
class Ticket:
    status: str
    opened: datetime

"""
ADD_USER = """
@command
def add_user(self, key: UUID, email: str) -> None:
    self.users[key] = User(email)
"""


@pytest.fixture
def desk(tmp_path: Path) -> ModuleType:
    program = DESK.replace("    @query\n", CLASSES.code("paging") + "\n    @query\n")
    return module_of(tmp_path / "desk.py", "import itertools\n" + program)


async def test_the_calls_print_what_their_comments_say(
    tmp_path: Path, desk: ModuleType, capsys: pytest.CaptureFixture[str]
) -> None:
    async with one_node(tmp_path, desk.Desk()) as raft:
        for directive in ("calls", "refusal"):
            code = CLASSES.code(directive)
            await run_block(code.replace("within(2.0)", f"within({TIMEOUT})"), raft=raft, **vars(desk))
            assert capsys.readouterr().out == code.rpartition("# ")[2]


def test_paging_returns_each_ticket_once(desk: ModuleType) -> None:
    state = desk.Desk()
    numbers = [state.open("no coffee") for _ in range(150)]

    first = [number for number, _ in state.newest()]
    second = [number for number, _ in state.newest(after=first[-1])]
    assert (len(first), first + second) == (100, numbers[::-1])


def test_the_indexes_find_rows_and_reject_a_duplicate(tmp_path: Path) -> None:
    module = module_of(tmp_path / "indexed.py", PRELUDE + CLASSES.code("indexes") + textwrap.indent(ADD_USER, "    "))
    state = module.Desk()

    state.add_user(uuid4(), "ann@example.org")
    with pytest.raises(UniqueViolation):
        state.add_user(uuid4(), "ann@example.org")
    assert (state.user("ann@example.org"), state.user("bob@example.org")) == (module.User("ann@example.org"), None)

    for number, (status, day) in enumerate([("open", 3), ("closed", 1), ("open", 2)]):
        state.tickets[number] = module.Ticket(status, datetime(2030, 1, day, tzinfo=UTC))
    (number, ticket), following = state.oldest_open()
    assert (number, following[0]) == (2, 0)

    index = state.tickets.by("status", "opened")
    assert list(index.scan(prefix=("open",), after=(ticket.status, ticket.opened, number))) == [following]


async def test_a_closed_ticket_reaches_the_worker(tmp_path: Path, raft_cluster: Any) -> None:
    module = module_of(tmp_path / "jobs.py", PRELUDE + CLASSES.code("jobs"))
    desk, ticket = module.Desk(), module.Ticket("open", datetime(2030, 1, 1, tzinfo=UTC))
    desk.tickets[1] = ticket
    raft, sent = (await raft_cluster(lambda: desk, nodes=1)).leader.raft, asyncio.Queue()

    names = {"kit": kit, "raft": raft, "Ticket": module.Ticket, "send_mail": sent.put}
    worker = asyncio.create_task(run_block(CLASSES.code("worker"), **names))
    await raft.call(module.Desk.close, 1)
    assert await sent.get() == ticket
    worker.cancel()
    await asyncio.wait([worker])


def test_the_alarm_of_an_offer_removes_its_price(tmp_path: Path) -> None:
    offers = module_of(tmp_path / "offers.py", PRELUDE + CLASSES.code("alarms")).Offers()
    offers.offer("tea", 3)
    assert dict(offers.prices) == {"tea": 3}

    advance_time(offers, "1h")
    assert dict(offers.prices) == {}


@contextmanager
def running(workspace: Workspace) -> Iterator[None]:
    with workspace.start("python desk.py") as node:
        node.wait_for_line("serves at")
        yield
        node.interrupt(signal.SIGTERM)
        assert node.wait(TIMEOUT) == 0


def call(workspace: Workspace, arguments: str) -> Any:
    return answer(workspace.run(f"raftify_cli call --timeout {TIMEOUT} 127.0.0.1:7001 {arguments}"))


def check_console(workspace: Workspace, console: str, output: str) -> None:
    command, _, shown = console.removeprefix("$ ").partition("\n")
    done = workspace.run(f"{command} -o {output}")
    assert (done.returncode, done.stdout) == (0, shown), done.stderr


@pytest.mark.deep
def test_the_desk_gains_a_field_and_renames_one_with_restarts(tmp_path: Path) -> None:
    workspace = workspace_in(tmp_path)

    def save(name: str, program: str) -> None:
        (tmp_path / name).write_text(workspace.adapt(program))

    save("desk.py", DESK)
    with running(workspace):
        assert call(workspace, "open coffee") == 1
        ticket = call(workspace, "get 1")

    with_priority = patched(DESK, VERSIONS.code("an added field"))
    save("desk.py", with_priority)
    check_console(workspace, VERSIONS.code("rehearse"), "table")
    with running(workspace):
        assert call(workspace, "get 1") == {**ticket, "priority": 0}
        assert call(workspace, "open tea") == 2

    save("desk.py", with_priority.replace("    title: str\n", "    subject: str\n"))
    refused = workspace.run("python desk.py")
    assert refused.returncode == 1 and 'subject: Annotated[str, StoredAs("title")]' in refused.stderr

    for release in (patched(with_priority, VERSIONS.code("a rename")), with_priority):
        save("desk.py", release)
        with running(workspace):
            assert call(workspace, "get 1") == {**ticket, "priority": 0}
            assert call(workspace, f"get {call(workspace, 'open milk')}")["title"] == "milk"


@pytest.mark.deep
def test_the_desk_replaces_a_field_with_a_migration(tmp_path: Path) -> None:
    workspace = workspace_in(tmp_path)

    def save(name: str, program: str) -> None:
        (tmp_path / name).write_text(workspace.adapt(program))

    save("desk.py", DESK)
    with running(workspace):
        assert call(workspace, "open coffee") == 1
        ticket = call(workspace, "get 1")

    edited = DESK.replace('status: str = "open"', "is_open: bool = True")
    save("desk.py", edited)
    refused = workspace.run("python desk.py")
    assert refused.returncode == 1 and "def upgrade(self, old: desk_v1.Desk)" in refused.stderr

    save("desk_v1.py", DESK)
    save("desk.py", patched(DESK, MIGRATIONS.code("a migration")))
    migrated = {"title": "coffee", "opened": ticket["opened"], "is_open": False}
    with running(workspace):
        call(workspace, "close 1")
        check_console(workspace, MIGRATIONS.code("activate"), "text")
        assert call(workspace, "get 1") == migrated

    save("desk.py", edited.replace("(Datastore)", "(Datastore, version=2)"))
    with running(workspace):
        assert call(workspace, "get 1") == migrated
        assert call(workspace, "open milk") == 2
