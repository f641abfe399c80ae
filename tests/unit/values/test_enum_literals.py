"""A `Literal` with a member of an enum is rejected with a way out."""

import enum
from dataclasses import dataclass
from typing import ClassVar, Literal

import pytest
from pydantic import BaseModel

from raftify_ffi import Replicated, command
from support.replicated.replica import Replica, holder_of


class Status(str, enum.Enum):
    OPEN = "open"


class Ticket(BaseModel):
    status: Literal[Status.OPEN] = Status.OPEN


@dataclass
class Task:
    status: list[Literal[Status.OPEN]]


@pytest.mark.parametrize("annotation", [Literal[Status.OPEN], Literal[Status.OPEN] | None, Ticket, Task])
def test_the_error_offers_the_enum_and_its_values(annotation):
    with pytest.raises(TypeError, match="Literal may only contain"):
        Replica(holder_of(annotation))


async def test_a_model_that_follows_the_advice_can_keep_the_member_as_its_default():
    class Plain(BaseModel):
        status: Literal["open"] = Status.OPEN

    class Desk(Replicated):
        tickets: list[Plain]

        def __init__(self):
            self.tickets = []

        @command
        def add(self, ticket: Plain) -> None:
            self.tickets += [ticket, Plain()]

    replica = Replica(Desk, format=9)
    replica.call(Desk.add, Plain())
    await replica.restart()
    assert [ticket.status for ticket in replica.state.tickets] == [Status.OPEN] * 2


def test_such_a_literal_is_accepted_where_it_is_not_stored():
    @dataclass
    class Opened:
        status: ClassVar[Literal[Status.OPEN]] = Status.OPEN
        title: str = ""

    holder = holder_of(Opened)
    replica = Replica(holder)
    replica.call(holder.put, Opened("a"))
    assert replica.call(holder.get) == Opened("a")
