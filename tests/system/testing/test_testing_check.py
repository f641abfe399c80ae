"""`check` finds each classic mistake, with the shortest script that shows it, and the line where
there is one."""

import datetime
import json
import os
import random
import re
import tempfile
import time
import uuid
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Applied, InvalidArgument, Refused, Replicated, command, query
from raftify_ffi.testing import CheckFailed, call, check
from support.state_machines.stores import AsyncKeyValue, KeyValue, Rows

# These classes have mistakes on purpose.
pytestmark = pytest.mark.filterwarnings("ignore::raftify_ffi.testing.CheckWarning")

COUNTED: list[int] = []


class Notes(Replicated):
    notes: list[str]
    names: set[str]
    lists: dict[str, list[int]]

    def __init__(self) -> None:
        self.notes = []
        self.names = set()
        self.lists = {}

    @command
    def add(self, name: str) -> int:
        self.names.add(name)
        return len(self.names)

    @command
    def allowed(self) -> tuple[float, str]:
        self.notes += sorted(self.names)
        self.notes.append(str(self.raft.random.uuid4()))
        return self.raft.now, self.notes[-1]

    @command
    def clock(self) -> None:
        self.notes.append(str(int(time.time())))

    @command
    def date(self) -> None:
        today = datetime.datetime.now(datetime.UTC).date()
        self.notes.append(str(today))

    @command
    def local(self) -> None:
        self.notes.append(str(time.localtime(self.raft.now).tm_hour))

    @command
    def draws(self) -> int:
        return random.randrange(10**9)

    @command
    def names_itself(self) -> None:
        self.notes.append(str(uuid.uuid4()))

    @command
    def address(self) -> None:
        self.notes.append(str(id(self)))

    @command
    def loops(self) -> None:
        for name in self.names:
            self.notes.append(name)

    @command
    def half(self, count: int) -> None:
        self.notes.append("half")
        if count > 3:
            raise Refused("too many")

    @command
    def reads(self, path: str) -> int:
        with open(path) as file:
            return len(file.read())

    @command
    def remembers(self) -> int:
        return self._remembers()

    def _remembers(self, seen: list[int] = []) -> int:  # noqa: B006
        seen.append(1)
        return len(seen)

    @command
    def counts(self) -> int:
        COUNTED.append(1)
        return len(COUNTED)

    @command
    def twice(self) -> None:
        self.lists["a"] = self.lists["b"] = [1]

    @command
    def grow(self) -> None:
        if self.lists:
            self.lists["a"].append(2)

    @command
    def spoils(self) -> None:
        self.lists["a"] = 5  # type: ignore[assignment]


class Looks(Replicated):
    looks: int

    def __init__(self) -> None:
        self.looks = 0

    @command
    def reset(self) -> None:
        self.looks = 0

    @query
    def look(self) -> int:
        self.looks += 1
        return self.looks


class Forgets(KeyValue):
    """`applied` decides, and is not in the snapshot."""

    def apply(self, command: bytes) -> bytes:
        self.applied += 1
        self.data[command.decode()] = str(self.applied)
        return b""


class Keeps(KeyValue):
    """`restore` adds to the data that is there."""

    def restore(self, snapshot: bytes) -> None:
        self.data.update(json.loads(snapshot))


class OneForAll:
    data: dict[str, int] = {}  # noqa: RUF012

    def apply(self, command: bytes) -> None:
        self.data[command.decode()] = 1

    def snapshot(self) -> bytes:
        return json.dumps(self.data).encode()

    def restore(self, snapshot: bytes) -> None:
        self.data.update(json.loads(snapshot))


NOISE = [(Notes.add, name) for name in ("ann", "bob", "cid", "dora")]


def test_what_comes_to_the_same_passes() -> None:
    check(Notes, [*NOISE, Notes.allowed, (Notes.add, "eve"), call(Notes.half, count=1)])
    for store in (KeyValue, AsyncKeyValue):
        check(store, [b"a=1", b"b=2", b"a=3"])


@pytest.mark.parametrize(
    ("mistake", "said", "line", "script"),
    [
        ([Notes.clock], "is not deterministic across processes", "time.time()", ["clock()"]),
        ([Notes.date], "is not deterministic across processes", "datetime.now(", ["date()"]),
        ([Notes.local], "is not deterministic across processes", "time.localtime(", ["local()"]),
        ([Notes.draws], "it returned", "random.randrange", ["draws()"]),
        ([Notes.names_itself], "is not deterministic across processes", "uuid.uuid4()", ["names_itself()"]),
        ([Notes.address], "is not deterministic across processes", "id(self)", ["address()"]),
        ([Notes.loops], "is not deterministic across processes", "for name in self.names:", ["add", "add", "loops()"]),
        ([(Notes.half, 5)], "changed the state before it raised Refused: too many", "", ["half(5)"]),
        ([(Notes.reads, "/nowhere")], "every node would stop at this command, .*: FileNotFoundError", "", ["reads("]),
        ([Notes.remembers], "in a second state machine in the same process", "seen.append(1)", ["remembers()"]),
        ([Notes.counts], "in a second state machine in the same process", "return len(COUNTED)", ["counts()"]),
        ([Notes.twice, Notes.grow], "after a snapshot and a restore", "append(2)", ["twice()", "grow()"]),
        ([Notes.spoils], r"taking a snapshot after .* failed: .*Notes\.lists", "", ["spoils()"]),
    ],
    ids=lambda value: value[-1].split("(")[0] if isinstance(value, list) and isinstance(value[-1], str) else "",
)
@pytest.mark.deep
def test_a_mistake_is_named_with_its_line_and_the_shortest_script(
    mistake: list[Any], said: str, line: str, script: list[str]
) -> None:
    with pytest.raises(CheckFailed, match=said) as caught:
        check(Notes, commands=[*NOISE, *mistake, *NOISE])
    text = str(caught.value)
    assert len(caught.value.script) == len(script), text
    for step, expected in zip(caught.value.script, script):
        assert step.startswith(f"notes.{expected}")
    if line:
        named = re.search(r"The line:\n    (.*):\d+: (.*)\n", text)
        assert named is not None and Path(named[1]).name == Path(__file__).name, text
        assert line in named[2]


def test_a_query_that_changes_the_state_is_found_without_being_named() -> None:
    with pytest.raises(CheckFailed, match=r"looks\.look\(\) is a query, but it changes the state: Looks\.looks is 0"):
        check(Looks, [Looks.reset])


@pytest.mark.deep
def test_a_snapshot_that_forgets_and_a_state_of_the_class_are_found_in_stores_of_bytes() -> None:
    with pytest.raises(CheckFailed, match="the snapshot omits something") as caught:
        check(Forgets, [b"a", b"b", b"c", b"d"])
    assert len(caught.value.script) == 2
    with pytest.raises(CheckFailed, match="restore keeps part of the previous state") as caught:
        check(Keeps, [b"a=1", b"b=2", b"a=3"])
    assert len(caught.value.script) == 1
    with pytest.raises(CheckFailed, match="a class attribute"):
        check(OneForAll, [b"a", b"b"])


def rows_in_one_file() -> Rows:
    return Rows(Path(os.environ["ROWS"]))


def rows_in_new_files() -> Rows:
    return Rows(Path(tempfile.mkdtemp(dir=os.environ["ROWS"])) / "rows.sqlite")


@pytest.mark.deep
def test_a_store_with_a_state_on_disk_needs_a_new_file_each_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ROWS", str(tmp_path))
    check(rows_in_new_files, [b"a", b"b"])
    monkeypatch.setenv("ROWS", str(tmp_path / "rows.sqlite"))
    rows_in_one_file().apply(b"of the program", Applied(7, 1, 0.0))
    with pytest.raises(RuntimeError, match="pass a factory that creates it with a new file each time"):
        check(rows_in_one_file, [b"a", b"b"])
    assert rows_in_one_file().rows() == [(7, b"of the program")]


def test_wrong_use_is_told_before_a_process_is_started() -> None:
    class Local(Notes):
        pass

    wrong: list[tuple[Any, Any, str]] = [
        (Notes(), [Notes.clock], "pass the state machine's class"),
        (Local, [Local.clock], "define it at module level"),
        (lambda: Notes(), [Notes.clock], "define it at module level"),
        (Notes, [], "must contain at least one command"),
        (Notes, "clock", "commands must be a list"),
        (Notes, [Looks.reset], "is not a method of Notes"),
        (Notes, [b"clock"], "is not a valid call; write a call as"),
        (Notes, [(Notes.add, 5)], "Expected `str`, got `int`"),
        (KeyValue, ["a=1"], "this store takes bytes"),
    ]
    for store, commands, said in wrong:
        with pytest.raises(InvalidArgument, match=said):
            check(store, commands)
