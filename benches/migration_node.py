"""A node of `migrations.py`. Usage: migration_node.py CLASS ADDRS FOLDER ID"""

import asyncio
import sys
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Annotated

from raftify_ffi import Config, Raft, Replicated, Since, Table, command, on_activation, query

TIMEOUT_S = 1800
#: How late this process's event loop has been since the last query.
stalls: list[float] = []


@dataclass
class Booking:
    guest: str
    created: datetime
    rooms: list[int]


@dataclass
class WiderBooking:
    guest: str | None
    created: datetime
    rooms: list[int]


@dataclass
class LongerBooking(Booking):
    note: str = ""


class Base(Replicated):
    def __init__(self) -> None:
        self.bookings = {}

    @command
    def book(self, count: int) -> int:
        now = datetime.fromtimestamp(self.raft.now, UTC)
        for _ in range(count):
            number = len(self.bookings)
            self.bookings[number] = Booking(f"guest-{number}", now, [number % 100])
        return len(self.bookings)

    @query
    def longest_stall(self) -> float:
        longest = max(stalls, default=0.0)
        stalls.clear()
        return longest


class InTable(Base, name="Hotel"):
    bookings: Table[int, Booking]


class InDict(Base, name="Hotel"):
    bookings: dict[int, Booking]


class WidenedTable(Base, name="Hotel", version=2, before=InTable):
    bookings: Table[int, WiderBooking]


class ConvertedTable(Base, name="Hotel", version=2, before=InTable):
    bookings: Table[int, LongerBooking]


class AssignedTable(Base, name="Hotel", version=2, before=InTable):
    bookings: Table[int, LongerBooking]

    def upgrade(self, old: InTable) -> None:
        self.bookings = old.bookings


class ConvertedDict(Base, name="Hotel", version=2, before=InDict):
    bookings: dict[int, LongerBooking]


class WithHook(InDict, name="Hotel", version=2):
    taxed_since: Annotated[float, Since(2)] = 0.0

    @on_activation(2)
    def begin_taxes(self) -> None:
        self.taxed_since = self.raft.now


CASES = {
    "widen-table": (InTable, WidenedTable),
    "small-hook": (InDict, WithHook),
    "convert-table": (InTable, ConvertedTable),
    "assign-table": (InTable, AssignedTable),
    "convert-dict": (InDict, ConvertedDict),
}


async def serve(store: str, addrs: str, folder: str, node_id: str) -> None:
    peers = dict(enumerate(addrs.split(","), 1))
    config = Config(log_dir=folder, initial_peers=peers, request_timeout=TIMEOUT_S)
    async with Raft.build(int(node_id), peers[int(node_id)], globals()[store](), config=config):
        while True:
            due = time.monotonic() + 0.01
            await asyncio.sleep(0.01)
            stalls.append(time.monotonic() - due)


if __name__ == "__main__":
    asyncio.run(serve(*sys.argv[1:]))
