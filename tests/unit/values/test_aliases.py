"""Aliases, `NewType`, qualifiers and the defaults of type parameters mean the same as the types that they stand for."""

from dataclasses import dataclass, field
from decimal import Decimal
from typing import Annotated, Final, NamedTuple, NewType, NotRequired, ReadOnly, Required, TypedDict

import msgspec
import pytest
from pydantic import BaseModel, JsonValue

from raftify_ffi import Datastore, InvalidArgument, Replicated, Since, Table, Unique, command
from raftify_ffi._classes.definition.replicated import layout_of
from raftify_ffi._values.types.annotations import analyze_type
from raftify_ffi.kit._common.typed import value_codec
from support.replicated.replica import Replica, holder_of

UserId = NewType("UserId", int)
Place = NewType("Place", tuple[float, float])

type Coordinates = tuple[float, float]
type Address = Annotated[str, msgspec.Meta(min_length=1)]
type MaybeAddress = Address | None
type Pair[T] = tuple[T, T]
type Inverse[K, V] = dict[V, K]
type Counts[K, V = int] = dict[K, V]
type Same[T] = T
type Row[*Ts] = tuple[*Ts]
type Tree = list[Tree] | int
type Growing[T] = list[Growing[list[T]]]
type Email = Annotated[str, Unique("email")]
type Note = Annotated[str, Since(2)]


class User(TypedDict, total=False):
    id: ReadOnly[Required[UserId]]
    name: Required[ReadOnly[str]]
    age: Annotated[ReadOnly[int], msgspec.Meta(ge=0)]


class Tagged[T](TypedDict):
    tag: ReadOnly[T]
    note: NotRequired[str]


class Numbered(Tagged[int]):
    pass


@dataclass
class Box[T = Decimal]:
    content: T
    spare: list[T] = field(default_factory=list)


@dataclass
class Crate[T](Box[list[T]]):
    label: Final[Inverse[str, T] | None] = None


class Envelope(msgspec.Struct, tag=True, rename="camel"):
    sent_to: User


class Step(NamedTuple):
    details: JsonValue
    number: int = 0


class Page[T = Decimal](BaseModel):
    items: list[T]


ANN: User = {"id": UserId(1), "name": "Ann"}


@pytest.mark.parametrize(
    ("annotation", "text", "value"),
    [
        (Pair[Pair[UserId]], "tuple[tuple[int, int], tuple[int, int]]", ((1, 2), (3, 4))),
        (Inverse[int, str], "dict[str, int]", {"a": 1}),
        (Counts[str], "dict[str, int]", {"a": 1}),
        (Same[Decimal], "Decimal", Decimal("1.50")),
        (Row[int, str], "tuple[int, str]", (1, "a")),
        (User, "{age?: int(ge=0), id: int, name: str}", ANN),
        (Numbered, "{note?: str, tag: int}", {"tag": 1}),
        (Box, "{content: Decimal, spare: list[Decimal]}", Box(Decimal("1.50"))),
        (Box[str], "{content: str, spare: list[str]}", Box("1.50")),
        (
            Crate[int],
            "{content: list[int], label: None | dict[int, str], spare: list[list[int]]}",
            Crate([1], [], {1: "a"}),
        ),
        (Envelope, '{type="Envelope", sentTo: {age?: int(ge=0), id: int, name: str}}', Envelope(ANN)),
        (Step, "(details: Json, number: int)", Step([1, None])),
        (Page, "{__unset__?: list[str], items: list[Decimal]}", Page(items=[Decimal(1)])),
    ],
)
async def test_a_value_has_the_type_that_its_annotation_stands_for(annotation, text, value):
    assert analyze_type(annotation).text == text

    holder = holder_of(annotation)
    replica = Replica(holder)
    replica.call(holder.put, value)
    await replica.restart()
    assert repr(replica.call(holder.get)) == repr(value)


@dataclass
class Delivery:
    to: Coordinates | Address


@pytest.mark.parametrize("annotation", [Coordinates | Address, Place | MaybeAddress, list[Delivery]])
def test_a_union_that_would_crash_msgspec_is_rejected_behind_an_alias(annotation):
    with pytest.raises(TypeError, match="both a fixed-length tuple and a type with limits"):
        holder_of(annotation)
    with pytest.raises(InvalidArgument, match="is not supported as a value type"):
        value_codec("a dict of the kit", annotation)


@dataclass
class Forest:
    trees: list[Tree]


class ForestModel(BaseModel):
    trees: list[Tree]


@pytest.mark.parametrize("annotation", [Tree, Growing[int], Forest, ForestModel])
def test_a_recursive_alias_is_rejected_with_its_place(annotation):
    with pytest.raises(TypeError, match=r"Holder\.\w+: .*(Tree|Growing) is recursive.*Json"):
        holder_of(annotation)


@dataclass
class Contact:
    email: Email


class ContactModel(BaseModel):
    email: Email


@dataclass
class Customer:
    contacts: list[Contact]


@pytest.mark.parametrize("row", [Email, Contact, ContactModel, Customer])
def test_a_misplaced_index_is_rejected_behind_an_alias(row):
    with pytest.raises(TypeError, match="must annotate a whole table"):

        class Accounts(Datastore):
            users: Table[int, row]


@dataclass
class Account:
    email: str
    details: object = None


type Rows[T] = Table[UserId, T]
type Accounts = Annotated[Rows[Account], Unique("email")]


def test_an_alias_can_name_a_table_with_its_indexes():
    class Desk(Datastore):
        accounts: Accounts
        notes: Rows[object]

    layout = layout_of(Desk)
    assert layout.tables["accounts"].indexes.markers == [Unique("email")]
    assert layout.fields["accounts"].text == "dict[int, {details: Json, email: str}]"
    assert layout.fields["notes"].text == "dict[int, Json]"


class Counter(Replicated):
    count: int = 0


type OneCounter = Counter
type Counters = dict[UserId, OneCounter]


def test_an_alias_can_name_parts():
    class Site(Replicated):
        visits: OneCounter
        by_user: Counters

    assert list(layout_of(Site).parts) == ["visits", "by_user"]


def test_since_counts_behind_an_alias():
    class Desk(Replicated, version=2):
        note: Note = ""

        @command
        def write(self, note: Note = "") -> None:
            self.note = note

    oldest = layout_of(Desk).at(1)
    assert not oldest.fields
    assert oldest.commands["write"].text == "() -> None"
