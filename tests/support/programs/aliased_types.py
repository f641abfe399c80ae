"""Prints how classes store types that are written with aliases and qualifiers. It also runs on the previous release."""

import enum
import hashlib
import sys
from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Final, Literal, NamedTuple, NewType, NotRequired, Required, TypedDict

import msgspec
from pydantic import BaseModel, EmailStr, Field, JsonValue, create_model

sys.path.insert(0, str(Path(__file__).parents[2]))

from raftify_ffi import Datastore, Replicated, Table, command
from raftify_ffi._checks.releases.hashing.fingerprint import fingerprint_of
from support.compat.private_names import hash_of, versions_of

try:
    from raftify_ffi._datastore.releases.merging import as_recorded
    from raftify_ffi._datastore.state.schema import own_schema
except ModuleNotFoundError:
    from raftify_ffi._replicated.datastore.merging import as_recorded
    from raftify_ffi._replicated.datastore.schema import own_schema


class Color(enum.Enum):
    RED = "red"


@dataclass
class Point:
    x: int = 0

    def moved(self) -> int:
        return self.x + 1


class Line(BaseModel):
    count: int = Field(default=1, ge=1)


@dataclass
class Box[T = Decimal]:
    content: T


@dataclass
class Bounded[T: int | str = int]:
    content: T


@dataclass
class Crate[T](Box[list[T]]):
    line: Line
    label: Final[str] = ""


class Keys[T](TypedDict, total=False):
    first: Required[Line]
    second: NotRequired[Annotated[T, msgspec.Meta(title="second")]]


class MoreKeys(Keys[int]):
    third: Line


class Sent(msgspec.Struct, tag=1, rename="camel", array_like=True):
    first_line: Line
    note: str | msgspec.UnsetType = msgspec.UNSET


class Step(NamedTuple):
    line: Line
    number: int = 3


UserId = NewType("UserId", int)
Spot = NewType("Spot", Point)

type Number = int | float
type Scalar = int | str
type MaybeInt = int | None
type Side = Literal["a", "z"]
type Natural = Annotated[int, msgspec.Meta(ge=0)]
type Short = Annotated[str, Field(max_length=5)]
type Anything = Any
type Document = dict[str, Any]
type Pair[T] = tuple[T, T]
type Many[T = int] = list[T]
type Itself[T = int] = T
type Shape = Point
type Lines = list[Line]
type Shade = Color

TYPES = [
    *(
        UserId,
        Spot,
        Number,
        Side,
        Natural,
        Short,
        Anything,
        Document,
        Shape,
        Lines,
        Shade,
        Many,
        Itself,
        Many[Shape],
        Pair[Scalar],
    ),
    *(Scalar | list[int], MaybeInt | None, MaybeInt | list[str], UserId | int, Side | Literal["m"], Shade | None),
    *(Anything | None, dict[Anything, int], dict[UserId, Number], Annotated[Natural, msgspec.Meta(le=9)]),
    *(Annotated[Short, Field(max_length=3)], Annotated[Final[int], "note"], JsonValue, EmailStr, Short | None),
    *(Any | int, Color | Literal[1], Side | None | Line, Color | Shade, Annotated[Any, "note"] | Any),
    *(Box, Box[Number], Box[Line], Bounded, Crate[int], MoreKeys, Sent, Step),
]


def class_with(base: type, annotation: Any) -> Any:
    def put(self, value):
        self.rows[0] = value
        return value.moved()

    put.__annotations__ = {"value": annotation, "return": annotation}
    fields = {"rows": Table[int, annotation]}
    return type("Holder", (base,), {"__annotations__": fields, "__module__": __name__, "put": command(put)})


def description(base: type, annotation: Any) -> str:
    try:
        cls = class_with(base, annotation)
        versions = versions_of(cls)
    except TypeError, RecursionError:
        return "rejected"

    schema = msgspec.msgpack.encode(as_recorded(own_schema(cls).schema)) if base is Datastore else b""
    hashes = hash_of(versions[1]).hex(), fingerprint_of(versions).id, hashlib.sha256(schema).hexdigest()
    return f"{versions[1].commands['put'].text} {hashes}"


for number, annotation in enumerate(TYPES):
    in_dataclass = make_dataclass("Record", [("value", annotation)], module=__name__)
    in_model = create_model("Model", value=annotation, __config__={"arbitrary_types_allowed": True})
    for place in (annotation, list[annotation], in_dataclass, in_model):
        for base in (Replicated, Datastore):
            print(number, base.__name__, description(base, place))
