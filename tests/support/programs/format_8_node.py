"""A class for each change of library format 9, and calls whose outcomes depend on that format. It also runs on 0.8.0.

Usage: format_8_node.py CLASS NODE_ID DIRECTORY ADDR...

`data/format_8_classes.tar.xz` was recorded with these classes, so they must not change.
"""

import enum
import sys
from dataclasses import dataclass
from datetime import datetime, time, timedelta
from zoneinfo import ZoneInfo

from pydantic import BaseModel, ConfigDict, Field

from raftify_ffi import ApplyError, Config, RaftServiceClient, Replicated, Table, command, query, run


@dataclass
class Meeting:
    at: datetime


def meeting_in(zone: str) -> Meeting:
    return Meeting(datetime(2027, 3, 24, 9, tzinfo=ZoneInfo(zone)))


class OldCalendar(Replicated, name="Calendar"):
    meetings: dict[int, Meeting]

    def __init__(self) -> None:
        self.meetings = {}

    @command
    def plan(self, zone: str) -> None:
        self.meetings[len(self.meetings)] = meeting_in(zone)


class Calendar(Replicated, version=2, before=OldCalendar, atomic=True):
    meetings: Table[int, Meeting]
    openings: Table[int, time]

    def __init__(self) -> None:
        self.meetings = Table()
        self.openings = Table()

    def upgrade(self, old: OldCalendar) -> None:
        self.openings = Table()

    @command
    def plan(self, zone: str) -> None:
        self.meetings[len(self.meetings)] = meeting_in(zone)

    @command
    def repeat_last(self) -> str:
        count = len(self.meetings)
        self.meetings[count] = Meeting(self.meetings[count - 1].at + timedelta(days=7))
        return self.meetings[count].at.isoformat()

    @command
    def open(self, zone: str) -> None:
        self.openings[len(self.openings)] = time(9, tzinfo=ZoneInfo(zone))

    @query
    def everything(self) -> list[str]:
        return [*(f"{one.at} {one.at.tzinfo}" for one in self.meetings.values()), *map(repr, self.openings.values())]


class Status(str, enum.Enum):
    OPEN = "open"


class Ticket(BaseModel):
    model_config = ConfigDict(frozen=True)
    status: Status = "open"


class Page[T](BaseModel):
    model_config = ConfigDict(frozen=True)
    item: T


class Desk(Replicated, atomic=True):
    tickets: tuple[Ticket, ...] = ()
    pages: tuple[Page[str], ...] = ()

    @command
    def open(self, is_exact: bool) -> None:
        self.tickets += (Ticket(status=Status.OPEN) if is_exact else Ticket(),)

    @command
    def write(self, is_exact: bool) -> None:
        self.pages += (Page[str](item="a") if is_exact else Page(item="a"),)

    @query
    def everything(self) -> list[str]:
        return list(map(repr, self.tickets + self.pages))


class Archive(Replicated):
    """Its snapshots fail in format 8."""

    pages: list[Page[Ticket]]

    def __init__(self) -> None:
        self.pages = []

    @command
    def add(self) -> None:
        self.pages.append(Page(item=Ticket()))

    @query
    def everything(self) -> list[str]:
        return list(map(repr, self.pages))


class Signup(BaseModel):
    name: str = Field(pattern=r"^([a-z]+-?)+$")
    #: Format 9 does not check this one.
    team: str = Field(pattern=r"^(?i:[a-z]+-?)+$")


class Members(Replicated):
    names: list[str]

    def __init__(self) -> None:
        self.names = []

    @command
    def add(self, signup: Signup) -> int:
        self.names.append(f"{signup.name} {signup.team}")
        return len(self.names)

    @query
    def everything(self) -> list[str]:
        return self.names


class AnySignup(BaseModel):
    name: str
    team: str


class CarelessMembers(Replicated, name="Members"):
    """Lets a caller send what only the nodes reject."""

    @command
    def add(self, signup: AnySignup) -> int:
        raise NotImplementedError


CALLS = {
    Calendar: [(Calendar.plan, "Europe/Berlin"), (Calendar.repeat_last,), (Calendar.open, "Asia/Tokyo")],
    Desk: [(method, is_exact) for method in (Desk.open, Desk.write) for is_exact in (True, False)],
    Archive: [(Archive.add,)],
    Members: [
        (CarelessMembers.add, AnySignup(name=name, team=team)) for name, team in [("a-b", "c"), ("!", "c"), ("d", "!")]
    ],
}


async def outcomes(addr, cls) -> list[str]:
    """Makes the calls for a class."""
    found = []
    async with RaftServiceClient.connect(addr) as client:
        for call in CALLS[cls]:
            try:
                found.append(repr(await client.call(*call)))
            except ApplyError as error:
                found.append(f"rejected: {error}")
    return found


if __name__ == "__main__":
    name, node_id, directory, *addrs = sys.argv[1:]
    config = Config(log_dir=directory)
    run(globals()[name](), config=config, nodes=dict(enumerate(addrs, 1)), node_id=int(node_id))
