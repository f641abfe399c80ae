"""Prints the hashes, bytes and outcomes of classes that use pydantic, but declare no model. It also runs on the previous release."""

import asyncio
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, ClassVar

import pydantic
from pydantic import BaseModel, Field, PositiveInt

sys.path.insert(0, str(Path(__file__).parents[2]))

from raftify_ffi import InvalidArgument, Json, Replicated, Table, command
from raftify_ffi._checks.releases.hashing.fingerprint import fingerprint_of
from support.compat.private_names import hash_of, versions_of
from support.replicated.replica import Replica


class Rule(BaseModel, frozen=True):
    limit: int = Field(default=3, ge=1)
    tags: frozenset[str] = frozenset({"a"})

    @pydantic.field_validator("limit")
    @classmethod
    def doubled(cls, limit: int) -> int:
        return 2 * limit

    def allows(self, number: int) -> bool:
        return number < self.limit


@pydantic.dataclasses.dataclass
class Seat:
    row: int = Field(ge=1)
    price: Annotated[float, Field(gt=0)] = 1.0


@dataclass
class Limit:
    limit: int = 0
    RULE: ClassVar[Rule] = Rule()


@dataclass(slots=True)
class Entity:
    id: int


@dataclass
class Customer(Entity):
    name: str


class Hall(Replicated):
    DEFAULT: ClassVar[Rule] = Rule()
    seats: list[Seat]
    documents: dict[str, Json]
    limits: Table[int, Limit]

    def __init__(self) -> None:
        self.seats = []
        self.documents = {}
        self.limits = Table()

    @command
    def book(self, seat: Seat, count: PositiveInt) -> Seat:
        self.seats += [seat] * count
        return seat

    @command
    def check(self, document: Json) -> Json:
        rule = Rule.model_validate(document)
        self.documents["rule"] = rule.model_dump(mode="json")
        return [rule.allows(4), Rule().limit, self.DEFAULT.limit, Hall.DEFAULT.limit, Limit.RULE.limit]

    @command
    def as_json(self) -> Json:
        return Rule()

    @command
    def as_record(self) -> list[Limit]:
        return [Rule()]

    @command
    def as_row(self) -> None:
        self.limits[1] = Rule()


class Crm(Replicated):
    @command
    def add(self, customer: Customer) -> int:
        return customer.id


def show(replica: Replica, method: Any, *arguments: Any) -> None:
    try:
        replica.encode(method, *arguments)
    except InvalidArgument:  # no log has this call, so a release may improve the text
        print(method.name, "unsent")
        return

    try:
        print(method.name, "ok", replica.call(method, *arguments))
    except Exception as error:
        print(method.name, "error", type(error).__name__, error)


async def main() -> None:
    code = fingerprint_of(versions_of(Hall))
    print(hash_of(versions_of(Hall)[1]).hex(), code.id)
    for format in (1, 2, 7):
        replica = Replica(Hall, format=format)
        show(replica, Hall.book, Seat(row=1), -1)
        show(replica, Hall.book, Seat(row=2, price=3), 1)
        show(replica, Hall.check, {"limit": 2})
        show(replica, Hall.check, Rule())
        for method in (Hall.as_json, Hall.as_record, Hall.as_row):
            show(replica, method)
        print((await replica.snapshot()).hex(), (await replica.machine.digest(b"")).parts)
        show(Replica(Crm, format=format), Crm.add, Customer(7, "Ann"))


asyncio.run(main())
