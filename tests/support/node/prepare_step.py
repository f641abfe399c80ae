"""Helpers that the `test_prepare_step.py` files share."""

import json

from raftify_ffi import (
    Refused,
)
from raftify_ffi._apply.byte_store import ByteStore
from raftify_ffi._model.prepare import WAIT, PrepareBatch, Reply, Verdict
from raftify_ffi._model.store_interface import Store


class Names:
    """A list of unique names, with a write lock that exists only on the leader."""

    def __init__(self) -> None:
        self.names: list[str] = []
        self.offered: list[bytes] = []
        self.locked = False
        self.discards = 0
        self.in_transaction = False

    def prepare(self, batch: PrepareBatch) -> list[Verdict]:
        taken = list(self.names)
        verdicts: list[Verdict] = []
        for command, _ in batch.proposals:
            self.offered.append(command)
            if command in (b"lock", b"unlock"):
                self.locked = command == b"lock"
                batch.wake()
                verdicts.append(Reply(b"%d names" % len(taken)))
            elif self.locked or batch.waiting:
                verdicts.append(WAIT)
            elif command == b"huge":
                verdicts.append(bytes(100_000))
            elif command.decode() in taken:
                verdicts.append(Refused("the name is taken", code="taken"))
            else:
                verdicts.append(b"%d:%s" % (len(taken), command))
                taken.append(command.decode())
        return verdicts

    def discard(self) -> None:
        self.locked = False
        self.discards += 1

    def apply(self, command: bytes) -> bytes:
        position, _, name = command.partition(b":")
        assert int(position) == len(self.names), "the command was prepared on another state"
        self.names.append(name.decode())
        return position

    def restore(self, snapshot: bytes) -> None:
        self.names = json.loads(snapshot)

    def snapshot(self) -> bytes:
        return json.dumps(self.names).encode()

    def interrupt(self) -> None:
        pass

    def __raftify_store__(self) -> Store:
        store = ByteStore(self)
        store.format, store.prepare_step = 2, self
        return store


class Heap:
    """Every command adds 10,000 bytes, except `free`, which removes everything."""

    def __init__(self) -> None:
        self.size = 0

    def apply(self, command: bytes) -> None:
        self.size = 0 if command == b"free" else self.size + 10_000

    def snapshot(self) -> bytes:
        return b"%d" % self.size

    def restore(self, snapshot: bytes) -> None:
        self.size = int(snapshot)

    def state_size(self) -> int:
        return self.size

    def frees_space(self, command: bytes) -> bool:
        return command.decode() == "free"
