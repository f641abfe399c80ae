"""Calls of state machines that are classes, as anybody may send them: they stop no node, and come to the same on all."""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import enum
import random
import uuid
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, cast

import msgspec
import pytest
from cluster import nodes_in_one_loop
from msgspec import msgpack

from raftify_ffi import Applied, ApplyError, Refused, Replicated, command
from raftify_ffi._apply.faults import is_of_this_node
from raftify_ffi._replicated.machine import Machine

BERLIN = datetime.timezone(datetime.timedelta(hours=2))


class Colour(enum.Enum):
    RED = "red"
    BLUE = "blue"


@dataclasses.dataclass
class Item:
    name: str
    price: float = 1.0
    tags: frozenset[str] = frozenset()


class Shelf(Replicated):
    """A class with all types, whose answers tell of its whole state."""

    number: int
    ratio: float
    text: str
    data: bytes
    day: datetime.date | None
    at: datetime.datetime | None
    clock: datetime.time | None
    span: datetime.timedelta
    amount: decimal.Decimal
    key: uuid.UUID
    colour: Colour
    items: list[Item]
    table: dict[int, set[str]]

    def __init__(self) -> None:
        self.number, self.ratio, self.text, self.data = 0, 0.0, "", b""
        self.day = self.at = self.clock = None
        self.span, self.amount, self.key = datetime.timedelta(), decimal.Decimal(0), uuid.UUID(int=0)
        self.colour, self.items, self.table = Colour.RED, [], {}

    def _told(self) -> str:
        table = {number: sorted(names) for number, names in self.table.items()}
        items = [(item.name, item.price, sorted(item.tags)) for item in self.items]
        return repr([self.number, self.ratio, self.text, self.data, self.day, self.at, self.clock, self.span,
                     self.amount, self.key, self.colour, items, table])  # fmt: skip

    @command
    def put(
        self, number: int, ratio: float, text: str, data: bytes, span: datetime.timedelta, amount: decimal.Decimal
    ) -> str:
        self.number += number
        self.ratio, self.text, self.data, self.span, self.amount = ratio, text, data, span, amount
        return self._told()

    @command
    def date(
        self, day: datetime.date | None, at: datetime.datetime, clock: datetime.time, key: uuid.UUID, colour: Colour
    ) -> str:
        self.day, self.at, self.clock, self.key, self.colour = day, at, clock, key, colour
        return self._told()

    @command
    def add(self, item: Item, table: dict[int, set[str]]) -> str:
        self.items = [*self.items[-3:], item]
        self.table = table
        return self._told()

    @command
    def pad(self, length: int) -> int:
        return len("a" * length)


CALLS = [
    ["put", {"number": 2**63, "ratio": 0.5, "text": "ü", "data": b"\xff", "span": "PT5S", "amount": "1.50"}],
    ["date", {"day": "2024-02-29", "at": datetime.datetime(2024, 1, 2, tzinfo=BERLIN), "clock": "12:00:00", "key": str(uuid.UUID(int=5)), "colour": "red"}],
    ["date", {"day": None, "at": "2024-01-02T03:04:05+02:00", "clock": "12:00:00+02:00", "key": str(uuid.UUID(int=5)), "colour": "blue"}],
    ["add", {"item": {"name": "a", "price": 2, "tags": ["b", "a"]}, "table": {5: ["a", "b"], 6: []}}],
]  # fmt: skip
#: Bytes that change much where they come to stand.
STRANGE = [b"\xcb\x7f\xf8" + bytes(6), b"\xcb\xff\xf0" + bytes(6), b"\xcf" + b"\xff" * 8, b"\xd3\x80" + bytes(7), b"\xc0", b"\xa0", b"\x80",
           b"\x90", b"\xc1", b"\xd6\xff" + b"\xff" * 4, b"\xc7\x0c\xff" + b"\xff" * 12, b"\xed\xa0\x80", b"\xa3NaN", b"\xa91E+999999",
           b"\xdd\xff\xff\xff\xff", b"\xca\x3f\x80\x00\x00", b"\xc2", b"\xa3P1D"]  # fmt: skip


def call(name: str, arguments: Any) -> bytes:
    return msgpack.encode(["Shelf", 1, name, arguments])


class Node:
    """A node's state machine. One that restarts has everything from a snapshot, each time."""

    def __init__(self, restarts: bool) -> None:
        self._restarts = restarts
        self._machine = Machine(Shelf())
        self._machine.apply(self._machine.first, Applied(1, 1, 1.0))

    async def outcome(self, entry: bytes, index: int) -> bytes | None:
        """The answer, or None if the command raised."""
        answer: Any = None
        try:
            answer = self._machine.apply(entry, Applied(index, 1, float(index)))
        except Exception as error:
            if is_of_this_node(error):
                raise
        if self._restarts:
            pieces = cast("AsyncIterator[bytes]", await self._machine.snapshot())
            state = b"".join([piece async for piece in pieces])
            self._machine = Machine(Shelf())
            self._machine.restore(state)
        return answer  # type: ignore[no-any-return]


@pytest.mark.parametrize("seed", range(4))
async def test_what_anybody_sends_comes_to_the_same_on_a_node_that_restarts(seed: int) -> None:
    drawn = random.Random(seed)
    one, other = Node(restarts=False), Node(restarts=True)
    done = 0
    for index in range(2, 300):
        entry = bytearray(call(*drawn.choice(CALLS)))
        for _ in range(drawn.choice([0, 1, 1, 2])):
            at, length = drawn.randrange(8, len(entry)), drawn.randrange(10)
            entry[at : at + length] = drawn.choice([*STRANGE, drawn.randbytes(1), entry[at : at + length] * 2])
        answer = await one.outcome(bytes(entry), index)
        assert await other.outcome(bytes(entry), index) == answer, bytes(entry)
        done += answer is not None
    assert done > 50


def test_a_dataclass_has_all_its_fields_and_no_others() -> None:
    """Or a call would mean something else once a default of the program has changed."""
    machine = Machine(Shelf())
    machine.apply(machine.first, Applied(1, 1, 1.0))
    place = Applied(2, 1, 2.0)
    whole = {"name": "a", "price": 2, "tags": ["b", "a", "c"]}
    for item in (whole, {**whole, "tags": ["c", "b", "a"]}, {**whole, "price": 2.0}):
        assert machine.apply(call("add", {"item": item, "table": {5: ["a", "b"]}}), place)
    for item, odd in (
        ({"name": "a", "tags": []}, "price"),
        ({**whole, "more": 5}, "more"),
        ({"name": "a", "tags": [], "more": 2.0}, "price"),
    ):
        with pytest.raises(Refused, match=f"unknown or missing: {odd}") as caught:
            machine.apply(call("add", {"item": item, "table": {}}), place)
        assert caught.value.code == "raftify.wrong_call"
    # However deep it is: the codec gives up at another depth on each node.
    start = b"\x94\xa5Shelf\x01\xa3add\x82\xa5table\x80\xa4item\x84\xa4name\xa1a\xa5price\x05\xa4tags\x90\xa4more"
    for levels in (0, 100, 900, 2000, 200_000):
        with pytest.raises(Refused):
            machine.apply(start + b"\x91" * levels + b"\xc0", place)


def test_a_command_that_wants_too_much_memory_is_refused_everywhere() -> None:
    machine = Machine(Shelf())
    machine.apply(machine.first, Applied(1, 1, 1.0))
    with pytest.raises(ValueError, match=r"Shelf\.pad needs more memory than this node has") as caught:
        machine.apply(call("pad", {"length": 2**62}), Applied(2, 1, 2.0))
    assert not is_of_this_node(caught.value)


class Poor(Refused):
    """A refusal that calls no other `__init__`."""

    def __init__(self, has: int) -> None:
        self.has = has

    def __str__(self) -> str:
        return f"has {self.has}"


class Broken(Refused):
    def __str__(self) -> str:
        raise KeyError("no text")

    def to_text(self) -> str:
        return str(self)


class Odd(Replicated):
    @command
    def refuse(self, how: str) -> None:
        if how == "error":
            raise Refused(KeyError("ann"))  # type: ignore[arg-type]
        if how == "code":
            raise Refused("no", code=404)  # type: ignore[arg-type]
        if how == "broken":
            raise Broken("no")
        raise Poor(5)


#: What msgspec makes of values that no Python program sends. A node with another release of it has to do the same, and so
#: has every later one with the logs that exist.
TAKEN: list[tuple[Any, bytes, Any]] = [
    (dict[str, int], b"\x82\xa1a\x01\xa1a\x02", {"a": 2}),
    (Item, b"\x82\xa4name\xa1a\xa4name\xa1b", Item("b")),
    (set[int], b"\x92\x01\x01", {1}),
    (int, b"\xd3" + bytes(7) + b"\x05", 5),
    (float, b"\x05", 5.0),
    (float, b"\xca\x3f\x80\x00\x00", 1.0),
    (decimal.Decimal, b"\x05", decimal.Decimal(5)),
    (decimal.Decimal, b"\xa5 1_0 ", decimal.Decimal(10)),
    (uuid.UUID, msgpack.encode("0" * 32), uuid.UUID(int=0)),
    (uuid.UUID, msgpack.encode(bytes(16)), uuid.UUID(int=0)),
    (datetime.timedelta, msgpack.encode("-P1D"), datetime.timedelta(days=-1)),
    (datetime.time, msgpack.encode("12:00:00Z"), datetime.time(12, tzinfo=datetime.timezone.utc)),
    (datetime.datetime, b"\xd6\xff" + bytes(4), datetime.datetime(1970, 1, 1, tzinfo=datetime.timezone.utc)),
]
NOT_TAKEN: list[tuple[Any, bytes]] = [
    (int, b"\xcb" + bytes(8)),
    (int, b"\xa15"),
    (int, b"\xc3"),
    (bool, b"\x01"),
    (str, b"\xc4\x01a"),
    (str, b"\xa3\xed\xa0\x80"),
    (bytes, b"\xa1a"),
    (tuple[int, int], b"\x91\x01"),
    (datetime.timedelta, msgpack.encode("P1W")),
    (datetime.timedelta, b"\x05"),
    (datetime.date, msgpack.encode("2024-01-01T00:00:00")),
    (datetime.datetime, msgpack.encode("2024-01-01 00:00")),
    (datetime.time, msgpack.encode("12:00")),
    (datetime.datetime, b"\xc7\x0c\xff" + b"\x7f" * 12),
    (Colour, b"\xa3RED"),
]


def test_the_codec_takes_the_same_in_every_release() -> None:
    for kind, data, value in TAKEN:
        assert msgpack.decode(data, type=kind) == value, kind
    for kind, data in NOT_TAKEN:
        with pytest.raises((ValueError, msgspec.MsgspecError)):
            msgpack.decode(data, type=kind)


async def test_a_refusal_of_any_kind_is_an_answer(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Odd) as rafts:
        for how, kind, said in (
            ("error", Refused, "'ann'"),
            ("code", ApplyError, r"TypeError: Refused\(code=404\): code must be a string"),
            ("broken", ApplyError, "Broken: "),
            ("poor", Refused, "has 5"),
        ):
            for raft in rafts:
                with pytest.raises(kind, match=said):
                    await raft.call(Odd.refuse, how)
        assert not any(raft.is_finished() for raft in rafts)
