"""Helpers that the `test_kit_ledger.py` files share."""

import copy
import pickle

from raftify_ffi import Table, command, kit
from raftify_ffi.kit import SharedState
from support.kit.random_commands import PREFIXES


class Scores(kit.Counters):
    @command
    def rewrite(self, how: str) -> None:
        if how == "clear":
            self.numbers.clear()
        elif how == "assign":
            self.numbers = {name: 2 * number for name, number in self.numbers.items()}
        elif self.numbers:
            del self.numbers[min(self.numbers)]


class Application(SharedState):
    counters: Scores
    #: Its names count towards no prefix.
    spare: kit.Sets
    notes: Table[int, str]

    def __init__(self) -> None:
        super().__init__()
        self.counters, self.spare, self.notes = Scores(), kit.Sets(), Table()

    @command
    def rearrange(self, how: str) -> None:
        self.spare.add(f"{PREFIXES[0]}:spare", [b"%d" % self.raft.index])
        self.notes[self.raft.index] = "note"
        if how == "swap":
            self.sets, self.spare = self.spare, self.sets
        elif how == "replace":
            dropped, self.sets = self.sets, kit.Sets()
            dropped.add(f"{PREFIXES[0]}:dropped", [b"member"])
        elif how == "table":
            vars(self)["notes"] = copy.copy(self.notes)
        elif how == "adopt":
            self.dicts, self.queues = copy.deepcopy((self.dicts, self.queues))
        else:
            twin = copy.deepcopy(self) if how == "copy" else pickle.loads(pickle.dumps(self.spare))
            getattr(twin, "sets", twin).members.groups.put(f"{PREFIXES[0]}:twin", b"member", b"")
