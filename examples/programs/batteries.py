"""Replicated counters, a dict and a set, like PySyncObj's batteries. Start three nodes with `python batteries.py ID`,
where ID is 1, 2 or 3. Both members and clients can call the commands:

    await raft.call(Batteries.add, "visits")
    await raft.call(Batteries.replace, "colour", "red", "blue")     # True, if it was red

In your own program, use application-specific fields and commands, such as `visits: int`.
"""

import sys

from raftify_ffi import Config, Datastore, Table, command, query, run

NODES = {1: "127.0.0.1:7001", 2: "127.0.0.1:7002", 3: "127.0.0.1:7003"}


class Batteries(Datastore):
    counters: Table[str, int]
    table: Table[str, str]
    members: Table[str, None]  # a set is a table with only keys

    @command
    def add(self, counter: str, number: int = 1) -> int:
        self.counters[counter] = self.counters.get(counter, 0) + number
        return self.counters[counter]

    @command
    def put(self, key: str, value: str) -> None:
        self.table[key] = value

    @command
    def replace(self, key: str, old: str | None, new: str) -> bool:
        """Compare-and-set: stores `new` only if the current value is `old`. None matches a missing key."""
        if self.table.get(key) != old:
            return False
        self.table[key] = new
        return True

    @query
    def get(self, key: str) -> str | None:
        return self.table.get(key)

    @command
    def join(self, member: str) -> None:
        self.members[member] = None

    @command
    def leave(self, member: str) -> None:
        self.members.pop(member, None)


if __name__ == "__main__":
    run(Batteries(), nodes=NODES, node_id=int(sys.argv[1]), config=Config(log_dir="logs/batteries"))
