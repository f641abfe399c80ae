"""The classes of a cluster that release 0.3.0 wrote. Their names and commands must not change.

Version 1 keeps its visits in a dict, version 2 turns that into a table, and version 3 adds a field and a table.
"""

from dataclasses import dataclass
from datetime import datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Annotated
from zoneinfo import ZoneInfo

from raftify_ffi import Replicated, Since, Table, command, kit, query


@dataclass
class VisitV1:
    at: datetime
    price: Decimal


@dataclass
class Visit:
    at: datetime
    price: Decimal
    note: Annotated[str, Since(3)] = ""


class Shelf(Replicated):
    books: Table[bytes, list[int]]

    def __init__(self) -> None:
        self.books = Table()

    @command
    def put(self, key: bytes, pages: list[int]) -> None:
        self.books[key] = pages


class Common(Replicated):
    numbers: Table[int, str | None]
    opens: list[datetime | None]
    alarms: list[time]
    shelves: dict[str, Shelf]
    config: kit.Dicts

    def __init__(self) -> None:
        self.visits, self.numbers, self.shelves, self.config = {}, Table(), {}, kit.Dicts()
        self.opens, self.alarms = [], []

    @command
    def count(self, numbers: list[int], gone: int) -> None:
        for number in numbers:
            self.numbers[number] = f"{number:x}" if number % 3 else None
        del self.numbers[gone]

    @command
    def open(self, zone: str, year: int) -> None:
        self.opens.append(datetime(year, 10, 25, 2, 30, tzinfo=ZoneInfo(zone), fold=1))
        self.opens.append(datetime(year, 1, 1, tzinfo=timezone(timedelta(seconds=3601), "named")))
        self.alarms.append(time(6, 30, tzinfo=ZoneInfo(zone)))

    @query
    def everything(self) -> list[str]:
        visits = [(key, one.at.isoformat(), one.price, getattr(one, "note", "")) for key, one in self.visits.items()]
        books = [(name, list(shelf.books.items())) for name, shelf in self.shelves.items()]
        guests = list(getattr(self, "guests", {}).items())
        return [*map(repr, (*sorted(visits), *self.numbers.items(), *self.opens, *self.alarms, *books, guests))]


class ArchiveV1(Common, name="Archive"):
    visits: dict[tuple[str, int], VisitV1]

    @command
    def visit(self, who: str, number: int, visit: VisitV1) -> None:
        self.visits[who, number] = visit


class Archive(Common, name="Archive", version=3, before=ArchiveV1):
    visits: Table[tuple[str, int], Visit]
    guests: Annotated[Table[str, bool], Since(3)]

    def upgrade(self, old: ArchiveV1) -> None:
        self.numbers, self.opens, self.alarms = old.numbers, old.opens, old.alarms
        self.shelves, self.config = old.shelves, old.config
        self.visits = {key: Visit(visit.at, visit.price) for key, visit in old.visits.items()}

    @command
    def visit(self, who: str, number: int, visit: Visit) -> None:
        self.visits[who, number] = visit

    @query
    def latest(self, who: str) -> list[int]:
        return [number for (_, number), _ in self.visits.scan(prefix=(who,), reverse=True)]

    @command(since=3)
    def invite(self, who: str) -> None:
        self.guests[who] = True
