"""Calls of state machines that are classes, as anybody may send them: they stop no node, and come to the same on all."""

import datetime
import decimal
import uuid
from typing import Any

import msgspec
import pytest
from msgspec import msgpack

from raftify_ffi import Applied, Refused
from raftify_ffi._apply.faults import is_node_fault
from raftify_ffi._deterministic.machine import DeterministicMachine
from support.replicated.objects_input import Colour, Item, Shelf, call


def test_a_dataclass_has_all_its_fields_and_no_others() -> None:
    """Or a call would mean something else once a default of the program has changed."""
    machine = DeterministicMachine(Shelf())
    machine.apply(machine.bootstrap.entry, Applied(1, 1, 1.0))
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
    machine = DeterministicMachine(Shelf())
    machine.apply(machine.bootstrap.entry, Applied(1, 1, 1.0))
    with pytest.raises(ValueError, match=r"Shelf\.pad needs more memory than this node has") as caught:
        machine.apply(call("pad", {"length": 2**62}), Applied(2, 1, 2.0))
    assert not is_node_fault(caught.value)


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
    (datetime.time, msgpack.encode("12:00:00Z"), datetime.time(12, tzinfo=datetime.UTC)),
    (datetime.datetime, b"\xd6\xff" + bytes(4), datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)),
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
