"""A datastore whose commands use random ids and the clock. The program's arguments come from `harness.script`."""

import json
import os
import sys
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from uuid import UUID, uuid4

from raftify_ffi import Config, Datastore, Refused, Table, Timed, command, query, run


@dataclass
class Ticket:
    id: UUID
    changed: datetime
    number: int
    notes: list[str]


class Tracker(Datastore, Timed):
    tickets: Table[str, Ticket]
    #: What the handler of each alarm has drawn.
    reminders: Table[str, list[UUID]]
    writes: int = 0

    @command
    def open(self, key: str, note: str) -> Ticket:
        self.writes += 1
        if key in self.tickets:
            raise Refused(f"{key} exists", code="exists")
        self.tickets[key] = Ticket(uuid4(), datetime.now(UTC), self.raft.index, [note])
        return self.tickets[key]

    @command
    def annotate(self, key: str) -> Ticket:
        self.writes += 1
        ticket = self.tickets[key]  # raftify: ignore[exception]
        ticket.notes.append(uuid4().hex)
        ticket.changed = datetime.now(UTC)
        return ticket

    @command
    def close(self, key: str) -> Ticket | None:
        self.writes += 1
        return self.tickets.pop(key, None)

    @command
    def remind(self, name: str, seconds: float) -> None:
        self.writes += 1
        self.alarms.set(name, seconds)

    @command
    def remind_all(self, names: list[str]) -> None:
        for name in names:
            self.alarms.set(name, 0)

    def on_alarm(self, name: str) -> None:
        if name.startswith("wait"):
            print(f"waiting in {name}", flush=True)
            while not Path(name.partition(" for ")[2]).exists():
                time.sleep(0.05)
        if name.startswith("crash") and not Path(name.partition(" without ")[2]).exists():
            os._exit(3)
        if name.startswith("fail") and not Path(name.partition(" without ")[2]).exists():
            raise Refused("the file is missing")
        self.reminders.setdefault(name, []).append(uuid4())

    @command
    def dawdle(self, seconds: float) -> None:
        print("dawdling", flush=True)
        time.sleep(seconds)
        self.writes += 1

    @query
    def contents(self) -> tuple[dict[str, Ticket], dict[str, list[UUID]], int]:
        return dict(self.tickets), dict(self.reminders), self.writes


if __name__ == "__main__":
    peers = {int(node_id): addr for node_id, addr in json.loads(sys.argv[2]).items()}
    run(Tracker(), nodes=peers, node_id=int(sys.argv[1]), config=Config.from_dict(json.loads(sys.argv[3])))
