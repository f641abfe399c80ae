"""A function for child processes, whose result shows the library format of an object without a node."""

from datetime import datetime
from zoneinfo import ZoneInfo

from raftify_ffi import Replicated, Table, command


class Calendar(Replicated):
    times: Table[int, datetime]

    def __init__(self) -> None:
        self.times = Table()

    @command
    def plan(self) -> None:
        self.times[1] = datetime(2027, 1, 1, tzinfo=ZoneInfo("Europe/Berlin"))


def stored_zone() -> str:
    calendar = Calendar()
    calendar.plan()
    return str(calendar.times[1].tzinfo)
