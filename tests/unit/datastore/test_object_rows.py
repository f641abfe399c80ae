"""Commands, indexes and releases work with rows that have secrets, flags, extra attributes or a union of models."""

import enum
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Annotated

import pytest
from pydantic import BaseModel, SecretStr

from raftify_ffi import Datastore, Index, InvalidArgument, Refused, Table, command
from raftify_ffi._datastore.releases.merging import Edit, merge
from raftify_ffi._datastore.state.schema import own_schema
from support.replicated.datastores import Pair
from support.replicated.object_types import Access, Account, Cat, Dog, Draft, Event, Kind, Saved


@dataclass
class Box[T = Decimal]:
    content: T


class Desk(Datastore):
    accounts: Table[int, Account]
    events: Table[int, Event]
    pets: Annotated[Table[int, Cat | Dog], Index("kind")]
    boxes: Table[int, Box]
    limits: frozendict[str, int] = frozendict()
    folder: Path = Path("/srv")

    @command
    def fill(self) -> None:
        self.accounts[0], self.events[0] = Account(), Event(area=[1])
        self.pets.update({0: Dog(kind=Kind.DOG), 1: Cat(), 2: Cat(lives=1)})

    @command
    def edit(self, fails: bool) -> None:
        self.accounts[0].password = SecretStr("new")
        self.accounts[0].access |= Access.WRITE
        self.events[0].area.append(2)
        self.events[0].size = 3
        self.limits |= {"ann": 1}
        self.folder /= "docs"
        if fails:
            raise Refused("no")

    @command
    def cats(self) -> int:
        return self.pets.by("kind").count(prefix=(Kind.CAT,))

    @command
    def store(self, box: Box) -> Box:
        self.boxes[0] = box
        return self.boxes[0]


async def test_changes_in_place_are_stored_or_undone():
    pair = Pair(Desk)
    pair.commit(pair.encode(Desk.fill), pair.encode(Desk.edit, True), pair.encode(Desk.edit, False))
    await pair.restart(Desk)

    assert pair.state.accounts[0] == Account(password="new", access=Access.READ | Access.WRITE)
    assert pair.state.events[0] == Event(area=[1, 2], size=3)
    assert (type(pair.state.limits), pair.state.limits, pair.state.folder) == (
        frozendict,
        {"ann": 1},
        Path("/srv/docs"),
    )


async def test_an_index_can_have_the_field_that_tells_models_apart():
    pair = Pair(Desk)
    pair.call(Desk.fill)
    assert pair.call(Desk.cats) == 2

    await pair.restart(Desk)
    assert pair.call(Desk.cats) == 2


@pytest.mark.parametrize("content", ["1.50", "007", [1]])
def test_a_type_parameter_without_an_argument_holds_json_as_in_older_rows(content):
    assert repr(Pair(Desk).call(Desk.store, Box(content))) == repr(Box(content))


def test_a_value_of_the_default_of_a_type_parameter_is_rejected():
    with pytest.raises(InvalidArgument, match=r"Json cannot hold Decimal.*give the class its type argument"):
        Pair(Desk).call(Desk.store, Box(Decimal("1.50")))


def release(row):
    class Store(Datastore):
        rows: Table[int, row]

        @command
        def put(self, value: row) -> None:
            self.rows[0] = value

        @command
        def rename(self) -> None:
            self.rows[0].name = "renamed"

    return Store


def edits(old, new):
    return {one.edit for one in merge(own_schema(release(old)).schema, own_schema(release(new))).differences}


class Renamed(BaseModel):
    __model__ = "Draft"

    name: str


class OpenDraft(Draft, extra="allow"):
    pass


def test_an_edit_needs_a_migration_only_if_stored_values_would_change_their_meaning():
    assert edits(Access, enum.IntFlag("Access", ["READ", "WRITE", "SHARE"])) == set()
    assert edits(Access, enum.IntFlag("Access", ["WRITE", "READ"])) == {Edit.CHANGED}
    assert edits(Saved | Draft, Saved | Renamed) == set()
    assert edits(Draft, OpenDraft) == {Edit.ADDED}
    assert edits(str, SecretStr) == {Edit.CHANGED}


async def test_a_release_without_extra_attributes_keeps_them():
    new, old = release(OpenDraft), release(Draft)
    pair = Pair(new)
    pair.call(new.put, OpenDraft(name="a", size=1))

    await pair.restart(old)
    pair.call(old.rename)
    await pair.restart(new)
    assert pair.state.rows[0] == OpenDraft(name="renamed", size=1)

    await pair.restart(old)
    assert "does not know the field `value.model_extra`" in str(
        pair.commit(pair.encode(new.put, OpenDraft(name="b", size=2)))
    )


def test_a_release_without_extra_attributes_accepts_a_model_that_has_none():
    pair = Pair(release(Draft))
    pair.commit(pair.encode(release(OpenDraft).put, OpenDraft(name="a")))
    assert pair.state.rows[0] == Draft(name="a")
