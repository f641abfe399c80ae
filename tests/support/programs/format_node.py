"""A node for each kind of class, on this release or the previous one. It stops gracefully on SIGTERM.

format_node.py ID PEERS SETTINGS CLASS [NEWEST_FORMAT]
"""

import json
import sys
from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

from raftify_ffi import Config, Datastore, Replicated, Table, Timed, command, kit, query, run

try:
    from raftify_ffi._machine import base as machine
except ModuleNotFoundError:  # the previous release
    from raftify_ffi._replicated.machine import machine

BEFORE_SUMMER_TIME = datetime(2027, 3, 24, 9, tzinfo=ZoneInfo("Europe/Berlin"))


class Plain(Replicated):
    count: int = 0

    @command
    def add(self) -> int:
        self.count += 1
        return self.count


class Bell(Timed):
    count: int = 0
    rung: int = 0

    @command
    def add(self) -> int:
        self.count += 1
        self.alarms.set(str(self.count), 0.05)
        return self.count

    def on_alarm(self, name: str) -> None:
        self.rung += 1


class Calendar(Replicated):
    meetings: Table[int, datetime]

    def __init__(self) -> None:
        self.meetings = Table()

    @command
    def add(self) -> int:
        number = len(self.meetings) + 1
        self.meetings[number] = BEFORE_SUMMER_TIME
        return number

    @query
    def week_after(self, number: int) -> str:
        return (self.meetings[number] + timedelta(weeks=1)).isoformat()


class Shared(kit.SharedState):
    @command
    def add(self) -> int:
        return self.counters.add("count", 1)


class Notes(Datastore):
    notes: Table[int, str]

    @command
    def add(self) -> int:
        number = len(self.notes) + 1
        self.notes[number] = "note"
        return number


if __name__ == "__main__":
    node_id, addrs, settings, name, *newest_format = sys.argv[1:]
    if newest_format:
        machine.NEWEST_FORMAT = int(newest_format[0])
    peers = {int(number): addr for number, addr in json.loads(addrs).items()}
    run(globals()[name](), nodes=peers, node_id=int(node_id), config=Config.from_dict(json.loads(settings)))
