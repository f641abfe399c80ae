"""A field that SQLModel declares as unique is unique in a datastore's table."""

from typing import Annotated

import pytest

from raftify_ffi import Datastore, Index, Table, UniqueViolation, command

sqlmodel = pytest.importorskip("sqlmodel")


@pytest.mark.parametrize(
    "options",
    [
        {"unique": True},
        {"sa_column": sqlmodel.Column(sqlmodel.String, unique=True)},
        {"sa_column_kwargs": {"unique": True}},
    ],
    ids=lambda options: next(iter(options)),
)
@pytest.mark.parametrize("index", [Index("team"), Index("email")], ids=str)
def test_a_unique_field_gives_its_table_a_unique_index(options, index):
    class User(sqlmodel.SQLModel):
        email: str = sqlmodel.Field(**options)
        team: str = sqlmodel.Field("red", index=True)

    class Desk(Datastore):
        users: Annotated[Table[int, User], index]

        @command
        def add(self, email: str) -> None:
            self.users[len(self.users)] = User(email=email)

    desk = Desk()
    desk.add("ann")
    desk.add("bob")
    with pytest.raises(UniqueViolation):
        desk.add("ann")
    assert desk.users.by("email").get("bob").email == "bob"
