"""Lookups by an index keep the types of a table's keys and rows. mypy checks this file, and nothing runs it."""

from dataclasses import dataclass
from typing import Annotated, assert_type

from raftify_ffi import Datastore, Index, IndexView, Table, Unique


@dataclass
class User:
    email: str
    age: int


class Desk(Datastore):
    users: Annotated[Table[int, User], Unique("email"), Index("age")]


def lookups(desk: Desk) -> None:
    assert_type(desk.users.by("email").get("ann"), User | None)

    by_age = assert_type(desk.users.by("age"), IndexView[int, User])
    assert_type(next(by_age.scan(18, reverse=True, after=(30, 7))), tuple[int, User])
    assert_type(next(by_age.scan_keys(prefix=(18,))), int)
    by_age.count(prefix=18)  # type: ignore[arg-type]
