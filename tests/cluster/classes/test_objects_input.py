"""Calls of state machines that are classes, as anybody may send them: they stop no node, and come to the same on all."""

import datetime
import random
import uuid
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, cast

import pytest

from raftify_ffi import Applied, ApplyError, Refused, Replicated, command
from raftify_ffi._apply.faults import is_node_fault
from raftify_ffi._deterministic.machine import DeterministicMachine
from support.harness import nodes_in_one_loop
from support.replicated.objects_input import Shelf, call

BERLIN = datetime.timezone(datetime.timedelta(hours=2))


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


class Node:
    """A node's state machine. One that restarts has everything from a snapshot, each time."""

    def __init__(self, restarts: bool) -> None:
        self._restarts = restarts
        self._machine = DeterministicMachine(Shelf())
        self._machine.apply(self._machine.bootstrap.entry, Applied(1, 1, 1.0))

    async def outcome(self, entry: bytes, index: int) -> bytes | None:
        """The answer, or None if the command raised."""
        answer: Any = None
        try:
            answer = self._machine.apply(entry, Applied(index, 1, float(index)))
        except Exception as error:
            if is_node_fault(error):
                raise
        if self._restarts:
            pieces = cast("AsyncIterator[bytes]", await self._machine.snapshot())
            state = b"".join([piece async for piece in pieces])
            self._machine = DeterministicMachine(Shelf())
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
