"""Helpers that the `test_objects_part_states.py` files share."""

from raftify_ffi import (
    Replicated,
    command,
)


class TicketV1(Replicated, name="Ticket"):
    owner: str

    def __init__(self) -> None:
        self.owner = ""

    @command
    def take(self, owner: str) -> str:
        self.owner = owner
        return self.owner


class HallV1(Replicated, name="Hall"):
    tickets: dict[str, TicketV1]
    first: TicketV1

    def __init__(self) -> None:
        self.tickets, self.first = {}, TicketV1()
