"""A model in an argument can hold a default that is no value of its field's type."""

from datetime import UTC, datetime

import pytest
from pydantic import BaseModel, Field

from raftify_ffi import Datastore, InvalidArgument, Refused, Replicated, Table, command
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._formats import OBJECT_TYPES_FORMAT
from support.replicated.datastores import Pair
from support.replicated.replica import Replica

NOON = datetime(2027, 1, 2, 12, tzinfo=UTC)


class Ticket(BaseModel):
    title: str = Field("untitled", min_length=1)
    closed: datetime = ""
    tags: list[str] = False


class Commands:
    @command
    def show(self, tickets: list[Ticket]) -> str:
        return repr([(dict(ticket), ticket.model_fields_set) for ticket in tickets])


class Desk(Commands, Replicated):
    count: int = 0


class Store(Commands, Datastore):
    tickets: Table[int, Ticket]

    @command
    def add(self, ticket: Ticket) -> None:
        self.tickets[0] = ticket


TICKETS = [Ticket(), Ticket(closed=NOON), Ticket(tags=["a"])]
SHOWN = repr([(dict(ticket), ticket.model_fields_set) for ticket in TICKETS])


def test_the_command_gets_the_default_or_a_value_of_the_type():
    assert Replica(Desk, format=OBJECT_TYPES_FORMAT).call(Desk.show, TICKETS) == SHOWN
    assert Pair(Store).call(Store.show, TICKETS) == SHOWN


def test_any_other_value_is_still_rejected():
    with pytest.raises(InvalidArgument, match="`closed` is invalid"):
        signature_of(Desk.show).write(([Ticket.model_construct(closed="never")],), {})


def test_an_older_format_refuses_the_call_as_the_previous_release_does():
    with pytest.raises(Refused, match=r"Invalid RFC3339 encoded datetime - at `\$.tickets\[0\].closed`"):
        Replica(Desk, format=OBJECT_TYPES_FORMAT - 1).call(Desk.show, TICKETS)


def test_a_row_must_have_its_declared_types():
    pair = Pair(Store)
    with pytest.raises(Exception, match=r"Ticket.closed holds its default '', .* `\| None = None`"):
        pair.call(Store.add, Ticket())
    assert not pair.state.tickets
