"""The classes that the `test_table_keys.py` files share."""

import enum
from datetime import datetime, timedelta, timezone
from itertools import islice
from uuid import UUID

from raftify_ffi import Datastore, Replicated, Table, command, query

START = datetime(2030, 6, 1, 12, tzinfo=timezone(timedelta(hours=2)))


class State(enum.Enum):
    OPEN = "open"
    CLOSED = "closed"


Key = tuple[State, datetime, UUID]


class Tickets(Replicated):
    titles: Table[Key, str]

    def __init__(self) -> None:
        self.titles = Table()

    @command
    def add(self, key: Key) -> int:
        self.titles[key] = "title"
        return self.titles.count(stop=(State.OPEN, key[1]), prefix=(State.OPEN,))

    @query
    def page(self, reverse: bool, after: Key | None = None) -> list[Key]:
        return list(islice(self.titles.scan_keys(prefix=(State.OPEN,), reverse=reverse, after=after), 3))


class TicketStore(Datastore):
    titles: Table[Key, str]

    @command
    def add(self, key: Key) -> int:
        self.titles[key] = "title"
        return self.titles.count(stop=(State.OPEN, key[1]), prefix=(State.OPEN,))

    @query
    def page(self, reverse: bool, after: Key | None = None) -> list[Key]:
        return list(islice(self.titles.scan_keys(prefix=(State.OPEN,), reverse=reverse, after=after), 3))


KEYS = [(State.OPEN, START + timedelta(days=number), UUID(int=number)) for number in range(7)]
