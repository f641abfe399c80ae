"""Helpers that the `test_time_zones.py` files share."""

from dataclasses import dataclass
from datetime import datetime
from typing import Annotated
from zoneinfo import ZoneInfo

from raftify_ffi import Replicated, Since, command, query


@dataclass
class Event:
    at: datetime
    ends: Annotated[datetime | None, Since(2)] = None


class Calendar(Replicated, version=2):
    events: list[Event]

    def __init__(self) -> None:
        self.events = []

    @command
    def add(self, local: datetime, zone: str) -> None:
        self.events.append(Event(local.replace(tzinfo=ZoneInfo(zone))))

    @query
    def in_summer(self) -> str:
        return self.events[0].at.replace(month=7).isoformat()
