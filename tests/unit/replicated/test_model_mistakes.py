"""The warnings about mistakes also cover pydantic models."""

from typing import Any

import pytest

from raftify_ffi._checks.mistakes.calls import find_calls
from raftify_ffi._checks.mistakes.query_writes import find_query_writes
from raftify_ffi._replicated.definition.replicated import versions_of
from support.replicated.checked_replica import CheckedReplica
from support.replicated.releases import Load
from support.replicated.releases import load as load

DESK = """
from pydantic import BaseModel, Field, field_validator, model_validator

class Request(BaseModel):
    title: str = ""
    labels: list[str] = []

class Numbered(Request):
    number: UUID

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
    def run(self, request: Request, numbered: Numbered, fields: dict[str, str], at: datetime) -> None:
        pass  # run

    @query
    def ask(self) -> None:
        pass  # ask
"""


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("Ticket()", "omits Ticket.id"),
        ("Folder()", "omits Folder.first"),
        ("Ticket(**request.model_dump())", "omits Ticket.id"),
        ("Ticket.model_validate(request.model_dump(exclude_unset=True) | {'title': ''})", "omits Ticket.id"),
        ("Ticket.model_validate(request, from_attributes=True)", "omits Ticket.id"),
        ("Ticket.model_construct(title='')", "omits Ticket.id"),
        ("Note()", "calls datetime.now()"),
        ("Note(created=at, due=at.date())", "calls date.today()"),
        ("self.note.due = at.date()", "calls date.today()"),
        ("Ticket(number=UUID(int=1), **request.model_dump())", None),
        ("Ticket(**numbered.model_dump())", None),
        ("Ticket(**fields)", None),
        ("Ticket.model_validate({'number': UUID(int=1), **request.model_dump()})", None),
        ("Note(created=at)", None),
        ("Note.model_construct()", None),
        ("self.note.text = ''", None),
    ],
)
def test_default_factories_and_validators_that_a_command_runs(load: Load, line: str, expected: str | None) -> None:
    statement = line if " = " in line else f"self.requests['a'].title = str({line})"
    module = load(DESK, {"pass  # run": statement})
    problems = [one.problem for one in find_calls(versions_of(module.Desk)[1])]
    assert [expected in one for one in problems] == [True] if expected else not problems


@pytest.mark.parametrize(
    ("line", "count"),
    [
        ("self.requests['a'].title = ''", 1),
        ("self.requests['a'].labels.append('')", 1),
        ("self.rows['a'].labels.append('')", 0),
        ("self.requests['a'].model_copy(deep=True).labels.append('')", 0),
    ],
)
def test_a_query_that_changes_a_model(load: Load, line: str, count: int) -> None:
    module = load(DESK, {"pass  # ask": line})
    assert len(find_query_writes(versions_of(module.Desk)[1])) == count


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
    parameters = ", request: Request, numbered: Numbered, fields: dict[str, str], at: datetime"
    module = load(DESK, {"pass  # run": line, parameters: ""})
    replica = CheckedReplica(module.Desk, format=7)
    replica.call(module.Desk.run)
    await replica.check_shared_objects()

    texts = replica.warnings()
    assert [expected in one for one in texts] == [True] if expected else not texts
