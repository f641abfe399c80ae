"""Ordinary Python works in a `Replicated` class: annotations, inheritance, exception classes and introspection."""

import dataclasses
import importlib
import inspect
import pickle
import pydoc
from datetime import date
from pathlib import Path
from typing import Any

import msgspec
import pytest

from raftify_ffi import RaftServiceClient, Refused, Replicated, command, kit, query
from raftify_ffi._classes.definition.replicated import interface_of
from raftify_ffi._errors import apply_error
from support.harness import one_node
from support.polling import TIMEOUT
from support.replicated.replica import Replica


def test_an_attribute_of_a_record_does_not_hide_a_type() -> None:
    @dataclasses.dataclass
    class Booking:
        start: date
        counts: dict[str, int]
        date: str | None = None

        def dict(self) -> None: ...

    class Day(msgspec.Struct):
        date: date
        bookings: list[Booking]

    class Calendar(Replicated):
        days: dict[bytes, Day]
        bytes: int = 0

    assert interface_of(Calendar).described()["fields"]["days"] == (
        "dict[bytes, {bookings: list[{counts: dict[str, int], date: None | str, start: date}], date: date}]"
    )


GENERIC = """
from __future__ import annotations
import enum
from raftify_ffi import Replicated, command

def make():
    class Size(enum.Enum):
        BIG = 1

    class Table[V](Replicated):
        rows: dict[str, V]

        @command
        def put(self, value: V, size: Size) -> V: ...

    class Names(Table[str]): ...
    return Names
"""

DEFERRED = """
from dataclasses import dataclass
from typing import TYPE_CHECKING
from raftify_ffi import Raft, Replicated, command

if TYPE_CHECKING:
    from raftify_ffi import Applied

class Part(Replicated):
    count: int
    def __init__(self, applied: Applied | None = None): self.count = 0

class Early(Replicated):
    rows: dict[str, Later]
    parts: dict[str, Part]

    @command
    def put(self, row: Later) -> None: ...

@dataclass
class Later:
    n: int

class Store:
    def apply(self, command: bytes, applied: Applied) -> bytes: ...
    def snapshot(self) -> bytes: ...
    def restore(self, data: bytes) -> None: ...

Raft.build(1, "127.0.0.1:1", Store())
"""


def module_of(path: Path, source: str) -> Any:
    path.write_text(source, encoding="utf-8")
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(path.parent)
        return importlib.import_module(path.stem)


def test_a_class_may_have_type_parameters_with_string_annotations(tmp_path: Path) -> None:
    described = interface_of(module_of(tmp_path / "generic_table.py", GENERIC).make()).described()
    assert described["fields"] == {"rows": "dict[str, str]"}
    assert described["commands"] == {"put": "(size: 1, value: str) -> str"}


def test_deferred_annotations_may_name_what_is_not_defined_yet(tmp_path: Path) -> None:
    described = interface_of(module_of(tmp_path / "deferred_annotations.py", DEFERRED).Early).described()
    assert described["fields"]["rows"] == "dict[str, {n: int}]"
    assert described["commands"] == {"put": "(row: {n: int}) -> None"}


class TooHigh(Refused):
    code = "high"

    def __init__(self, limit: int) -> None:
        super().__init__(f"the limit is {limit}")
        self.limit, self.not_sent = limit, object()


class Counted(Replicated):
    count: int

    def __init__(self) -> None:
        self.count = 0

    @command
    def add(self, amount: int = 1) -> int:
        """Adds to the count."""
        self.check(amount)
        self.count += amount
        return self.count

    @command
    def reset(self, to: int = 0) -> None:
        self.count = to

    @query
    def check(self, amount: int) -> int:
        if amount > 10:
            raise TooHigh(10)
        return self.count


class Visits(Counted):
    pass


class Unrelated(Replicated):
    @command
    def add(self, amount: int = 1) -> int:
        return amount


class App(Counted, version=3):
    visits: Visits

    def __init__(self) -> None:
        super().__init__()
        self.visits = Visits()

    @command
    def reset(self, to: int = 1) -> None:
        self.count = to


async def test_a_client_calls_inherited_methods_through_their_base_class(tmp_path: Path) -> None:
    async with one_node(tmp_path, App()) as raft, RaftServiceClient.connect(raft.addr) as client:
        await raft.within(TIMEOUT).call(App.reset, 0)
        for place in (client, client.at("visits")):
            caller = place.within(TIMEOUT)
            assert [await caller.call(Counted.add), await caller.call(Counted.add, 2)] == [1, 3]
            assert await caller.call(Counted.check, 0) == 3
            with pytest.raises(Refused, match="the command is for Unrelated"):
                await caller.call(Unrelated.add)
        with pytest.raises(Refused, match=r"App does not have Counted\.reset with these parameters, defaults"):
            await client.within(TIMEOUT).call(Counted.reset)


def assert_too_high(error: Any) -> None:
    for one in (error, pickle.loads(pickle.dumps(error))):
        assert (type(one), str(one), one.code, one.limit) == (TooHigh, "the limit is 10", "high", 10)


async def test_a_subclass_of_refused_arrives_as_that_class(tmp_path: Path) -> None:
    async with one_node(tmp_path, Counted()) as raft, RaftServiceClient.connect(raft.addr) as client:
        for caller in (raft, client):
            for method in (Counted.add, Counted.check):
                with pytest.raises(Refused) as caught:
                    await caller.within(TIMEOUT).call(method, 11)
                assert_too_high(caught.value)


def test_a_caller_without_the_subclass_gets_its_nearest_base() -> None:
    line = f'{{"classes":[["elsewhere","FarTooHigh"],["{__name__}","TooHigh"]],"attributes":{{}}}}'
    assert type(apply_error(f"Refused: no\n{line}")) is TooHigh
    assert type(apply_error(f"Refused: no\n{line.replace(__name__, 'other')}")) is Refused


def test_an_old_log_entry_keeps_the_text_of_its_refusal() -> None:
    with pytest.raises(TooHigh) as caught:
        Replica(Counted, format=1).call(Counted.add, 11)
    assert caught.value.to_text() == "Refused: the limit is 10\n{}"


def test_the_kit_exports_its_blocking_handles_for_annotations() -> None:
    for factory in ("dict", "queue", "lock", "counter"):
        returned = inspect.signature(getattr(kit.BlockingShared, factory)).return_annotation
        assert returned.__name__ in kit.__all__


def test_help_and_inspect_show_the_parameters_of_methods() -> None:
    page = pydoc.render_doc(Counted, renderer=pydoc.plaintext)
    assert "add(self, amount: " in page and "check(self, amount: " in page
    assert list(inspect.signature(Counted.add).parameters) == ["self", "amount"]
    for state in (Counted(), Replica(Counted).state):
        assert list(inspect.signature(state.add).parameters) == ["amount"]
        assert state.add.__doc__ == "Adds to the count."
