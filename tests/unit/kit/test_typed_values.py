"""Typed values are checked when they are written and read, and stored as JSON-like data."""

import enum
from collections import defaultdict
from collections.abc import Sequence, Set
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pytest

from raftify_ffi import InvalidArgument, kit
from raftify_ffi.kit._common.typed import value_codec


class Role(enum.Enum):
    ADMIN = "admin"


@dataclass
class User:
    name: str
    tags: set[str] = field(default_factory=set)
    scores: dict[int, float] = field(default_factory=dict)


@dataclass
class Admin(User):
    level: int = 0


class Point(NamedTuple):
    x: int
    y: int


class Row(TypedDict):
    data: bytes


class Letter(msgspec.Struct):
    to: User
    role: Role


VALUES = [
    (User, User("ann", {"a", "b"}, {1: 0.5})),
    (Letter, Letter(User("bob"), Role.ADMIN)),
    (Point, Point(1, 2)),
    (Row, {"data": b"\xff"}),
    (list[User], [User("ann")]),
    (User | None, None),
    (datetime, datetime(2024, 2, 29, tzinfo=timezone(timedelta(hours=2)))),
    (Decimal, Decimal("1.50")),
    (UUID, UUID(int=7)),
    (dict[str, Any], {"a": [1, None]}),
    (float, 1.0),
]


@pytest.mark.parametrize(("annotation", "value"), VALUES, ids=range(len(VALUES)))
def test_a_value_is_read_back_with_its_type(annotation: Any, value: Any) -> None:
    codec, untyped = value_codec("dict()", annotation), value_codec("dict()", None)
    data = codec.encode("key", value)
    assert codec.decode("key", data) == value and type(codec.decode("key", data)) is type(value)
    assert untyped.encode("key", untyped.decode("key", data)) == data


@pytest.mark.parametrize(
    ("annotation", "value", "read"),
    [
        (dict[int, float], defaultdict(int, {1: 2}), {1: 2.0}),
        (Sequence[Point], (Point(1, 2),), [Point(1, 2)]),
        (Set[int], frozenset([1]), {1}),
        (bytes, bytearray(b"a"), b"a"),
    ],
    ids=range(4),
)
def test_a_value_that_type_checkers_accept_is_read_back_with_the_declared_class(
    annotation: Any, value: Any, read: Any
) -> None:
    codec = value_codec("dict()", annotation)
    assert repr(codec.decode("key", codec.encode("key", value))) == repr(read)


WRONG = [
    (User, {"name": "ann"}),
    (User, User(7)),  # type: ignore[arg-type]
    (User, Admin("ann", level=2)),
    (User, None),
    (int, "7"),
    (int, True),
    (int, 1 << 70),
    (str, b"a"),
    (float, float("nan")),
    (list[int], [object()]),
    (User, Admin("ann")),
    (User, User("ann", ["a"])),  # type: ignore[arg-type]
    (User, User("ann", scores={"1": 0.5})),  # type: ignore[dict-item]
    (list[User], [{"name": "ann"}]),
    (Letter, Letter(User("bob"), "admin")),  # type: ignore[arg-type]
    (Point, (1, 2)),
    (Row, {"data": b"", "other": 1}),
    (datetime, "2024-02-29T00:00:00Z"),
    (Decimal, "1.5"),
    (Decimal, 1),
    (str, UUID(int=7)),
    (str, Role.ADMIN),
    (set[UUID], {str(UUID(int=7))}),
    (set[Decimal], {1}),
    (list[int], {1}),
    (dict[str, int], {1: 1}),
    (dict[str, Any], {"a": User("ann")}),
    (dict[str, Any], {"a": Decimal(1)}),
]


@pytest.mark.parametrize(("annotation", "value"), WRONG, ids=range(len(WRONG)))
def test_a_value_of_another_type_is_rejected(annotation: Any, value: Any) -> None:
    with pytest.raises(InvalidArgument, match=r"^key: "):
        value_codec("dict()", annotation).encode("key", value)


def test_a_time_in_a_repeated_hour_is_accepted_as_a_member_and_as_a_key() -> None:
    moment = datetime(2024, 10, 27, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
    for annotation, value in ((set[datetime], {moment}), (dict[datetime, int], {moment: 1})):
        codec = value_codec("dict()", annotation)
        assert [one.timestamp() for one in codec.decode("key", codec.encode("key", value))] == [moment.timestamp()]


def test_only_a_type_that_allows_every_integer_can_be_incremented() -> None:
    for annotation in (None, int, float, int | str | None):
        value_codec("dict()", annotation).check_integers("increment()")
    for annotation in (User, bool, Decimal, Literal[1, 2], Annotated[int, msgspec.Meta(ge=0)]):
        with pytest.raises(InvalidArgument, match="not every integer is a valid"):
            value_codec("dict()", annotation).check_integers("increment()")


def test_a_stored_value_of_another_type_names_the_cause() -> None:
    with pytest.raises(kit.WrongType, match="key: the stored value is not a valid User: Object missing required field"):
        value_codec("dict()", User).decode("key", msgspec.msgpack.encode({}))


@pytest.mark.parametrize("annotation", [type("Plain", (), {}), list[complex], 7, "User", [User]], ids=range(5))
def test_an_unsupported_type_is_rejected(annotation: Any) -> None:
    with pytest.raises(InvalidArgument, match="is not supported as a value type"):
        value_codec("dict()", annotation)
