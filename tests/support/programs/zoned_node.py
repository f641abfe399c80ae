"""Classes whose values library format 10 treats differently. It also runs on the previous release.

Usage: zoned_node.py ID PEERS SETTINGS CLASS, as from `harness.script`, or zoned_node.py client URL CLASS
"""

import enum
import json
import sys
from dataclasses import dataclass
from datetime import datetime, time
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

from raftify_ffi import Config, Datastore, Replicated, Table, command, connect_blocking, query, run

PARIS = ZoneInfo("Europe/Paris")
MEETING = datetime(2027, 3, 24, 9, tzinfo=PARIS)
REPEATED_HOUR = datetime(2027, 10, 31, 2, 30, fold=1)


def calendar_on(base):
    class Calendar(base):
        meetings: Table[str, datetime]

        def __init__(self) -> None:
            self.meetings = Table()

        @command
        def book(self, title: str, start: datetime) -> datetime:
            self.meetings[title] = start
            return self.meetings[title]

        @query
        def start_of(self, title: str) -> datetime:
            return self.meetings[title]

        @query
        def opening(self) -> time:
            return time(9, tzinfo=PARIS)

    return Calendar


DatastoreCalendar = calendar_on(Datastore)
DeterministicCalendar = calendar_on(Replicated)


class Role(enum.Enum):
    ADMIN = 1


class Plan(enum.Enum):
    FREE = 1


@dataclass
class Account:
    role: Role
    details: dict[str, Any]
    hours: dict[str, datetime]
    joined: datetime


class ShopV1(Datastore, name="Shop"):
    sales: int = 0

    @command
    def sell(self) -> None:
        self.sales += 1


class Shop(Datastore, version=2, before=ShopV1, activate="auto"):
    sales: int = 0
    accounts: Table[Role, Account]
    opened: datetime = datetime.min

    def upgrade(self, old: ShopV1) -> None:
        print("upgrading", flush=True)
        details = {"id": UUID(int=7), "tags": ("a", "b")}
        self.accounts = Table()
        self.accounts[Plan.FREE] = Account(Plan.FREE, details, frozendict(opens=MEETING), REPEATED_HOUR)
        self.opened = REPEATED_HOUR

    @command
    def sell(self) -> None:
        self.sales += 1

    @query
    def contents(self) -> str:
        return repr((self.sales, dict(self.accounts), self.opened))


def act_as_client(url, cls):
    with connect_blocking(url) as client:
        print(client.call(cls.book, "from an older client", MEETING).isoformat())
        print(client.call(cls.start_of, "weekly").isoformat())
        print(client.call(cls.start_of, "early").isoformat())
        print(client.call(cls.opening).isoformat())


if __name__ == "__main__" and sys.argv[1] == "client":
    act_as_client(sys.argv[2], globals()[sys.argv[3]])
elif __name__ == "__main__":
    node_id, addrs, settings, name = sys.argv[1:]
    peers = {int(number): addr for number, addr in json.loads(addrs).items()}
    run(globals()[name](), nodes=peers, node_id=int(node_id), config=Config.from_dict(json.loads(settings)))
