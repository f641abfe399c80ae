"""The warnings about mistakes also cover pydantic models."""

from typing import Any

import pytest

from support.replicated.checked_replica import CheckedReplica
from support.replicated.releases import Load
from support.replicated.releases import load as load

DESK = """
from pydantic import BaseModel, Field, field_validator, model_validator

class Request(BaseModel):
    title: str = ""
    labels: list[str] = []

class Ticket(Request):
    id: UUID = Field(default_factory=uuid4, alias="number")

class Folder(BaseModel):
    first: Ticket = Field(default_factory=Ticket)

class Note(BaseModel, validate_assignment=True):
    text: str = ""
    due: date | None = None
    created: datetime | None = None

    @field_validator("due")
    @classmethod
    def in_future(cls, due):
        assert due > date.today()
        return due

    @model_validator(mode="after")
    def with_time(self):
        if self.created is None:
            self.__dict__["created"] = datetime.now()
        return self

class Desk(Replicated):
    requests: dict[str, Request]
    rows: Table[str, Request]
    note: Note | None = None

    def __init__(self):
        self.requests = {"a": Request()}
        self.rows = {"a": Request()}

    @command
    def run(self) -> None:
        pass  # run
"""


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("Ticket()", "calls uuid.uuid4()"),
        ("Folder()", "calls uuid.uuid4()"),
        ("Ticket.model_validate({})", "calls uuid.uuid4()"),
        ("Ticket.model_construct()", "calls uuid.uuid4()"),
        ("Note()", "calls datetime.now()"),
        ("Note(created=datetime.min).due = date.max", "calls date.today()"),
        ("Ticket(number=UUID(int=1))", None),
        ("Note(created=datetime.min)", None),
    ],
)
def test_default_factories_and_validators_that_a_command_runs(load: Load, line: str, expected: str | None) -> None:
    module = load(DESK, {"pass  # run": line})
    replica = CheckedReplica(module.Desk, format=7)
    replica.call(module.Desk.run)

    texts = replica.warnings()
    assert [expected in one for one in texts] == [True] if expected else not texts


@pytest.mark.parametrize("line", ["Ticket()", "Folder()", "Ticket.model_validate({})", "Ticket.model_construct()"])
def test_a_comment_on_a_field_silences_its_default_factory(load: Load, line: str) -> None:
    comment = "  # raftify: ignore[call]"
    declaration = "default_factory=Ticket)" if line == "Folder()" else 'alias="number")'
    module = load(DESK, {"pass  # run": line, declaration: declaration + comment})
    replica = CheckedReplica(module.Desk, format=7)
    replica.call(module.Desk.run)
    assert replica.warnings() == []


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("self.rows['a'].title = 'new'", "changed a row of Desk.rows"),
        ("self.requests['b'] = self.requests['a']", "Desk.requests[…]"),
        ("self.requests['b'] = self.requests['a'].model_copy()", "Desk.requests[…].labels"),
        ("self.requests['b'] = self.rows['a'].model_copy(deep=True)", None),
        ("self.requests.update(b=Request(), c=Request())", None),
    ],
)
async def test_a_changed_row_and_an_object_that_is_stored_twice(load: Load, line: str, expected: Any) -> None:
    module = load(DESK, {"pass  # run": line})
    replica = CheckedReplica(module.Desk, format=7)
    replica.call(module.Desk.run)
    await replica.check_shared_objects()

    texts = replica.warnings()
    assert [expected in one for one in texts] == [True] if expected else not texts
