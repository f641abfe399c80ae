"""State machines for tests."""

import asyncio
import builtins
import errno
import json
import sqlite3
import time
import weakref
import zlib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from raftify_ffi import Applied, Replicated, command, query


def raised(kind: str, text: str) -> Exception:
    """Returns an exception of this kind. An `OSError` is like the one that the system raises when a
    disk fails."""
    error = OSError(errno.EIO, text) if kind == "OSError" else getattr(builtins, kind)(text)
    assert isinstance(error, Exception)
    return error


class Purses(Replicated):
    """A state machine of typed commands: money by name, and the order in which it came."""

    money: dict[str, int]
    order: list[str]

    def __init__(self) -> None:
        self.money = {}
        self.order = []

    @command
    def put(self, who: str) -> int:
        self.money[who] = self.money.get(who, 0) + 1
        return self.money[who]

    @command
    def note(self, what: str) -> int:
        self.order.append(what)
        return len(self.order)

    @query
    def all(self) -> dict[str, int]:
        return self.money


class KeyValue:
    """A store in which `key=value` sets a key and answers the old value. The state is JSON."""

    def __init__(self) -> None:
        self.data: dict[str, str] = {}
        self.applied = 0

    def apply(self, command: bytes) -> bytes:
        key, _, value = command.decode().partition("=")
        old = self.data.get(key, "")
        self.data[key] = value
        self.applied += 1
        return old.encode()

    def snapshot(self) -> bytes:
        return json.dumps(self.data).encode()

    def restore(self, snapshot: bytes) -> None:
        self.data = json.loads(snapshot)


class AsyncKeyValue(KeyValue):
    """The same store with async methods. Each suspends in the middle, and `half_done` is true
    meanwhile."""

    half_done = False

    async def apply(self, command: bytes) -> bytes:  # type: ignore[override]
        self.half_done = True
        await asyncio.sleep(0)
        answer = super().apply(command)
        await asyncio.sleep(0)
        self.half_done = False
        return answer

    async def snapshot(self) -> bytes:  # type: ignore[override]
        await asyncio.sleep(0)
        return super().snapshot()

    async def restore(self, snapshot: bytes) -> None:  # type: ignore[override]
        await asyncio.sleep(0)
        super().restore(snapshot)


class Scripted(KeyValue):
    """A store whose commands say what happens: `raise:ValueError:text`, `return:str`, `wait`, or
    `key=value`."""

    def __init__(self) -> None:
        super().__init__()
        self.gate = asyncio.Event()
        self.entered = asyncio.Event()
        self.seen: list[Applied] = []

    async def apply(self, command: bytes, applied: Applied | None = None) -> Any:  # type: ignore[override]
        if applied is not None:
            self.seen.append(applied)
        word, _, rest = command.decode().partition(":")
        if word == "raise":
            name, _, text = rest.partition(":")
            raise raised(name, text)
        if word == "return":
            return {
                "str": "text",
                "none": None,
                "bytearray": bytearray(b"array"),
                "view": memoryview(b"view"),
                "int": 5,
            }[rest]
        if word == "wait":
            self.entered.set()
            await self.gate.wait()
            return b"waited"
        return super().apply(command)


class Journal:
    """A store that appends every command and answers its place. The state has one line for each
    command: index, value.

    Commands that begin with one of these words do more on the node that they name (`node_id` of the
    store): until there is a file of that name, `sleep:NODE:FILE:…` suspends and `block:NODE:FILE:…`
    blocks the event loop. `raise:NODE:KIND:…` raises.
    """

    def __init__(self, node_id: int = 0) -> None:
        self.node_id = node_id
        self.lines: list[str] = []
        self.last_index = 0

    def __len__(self) -> int:
        return len(self.lines)

    async def apply(self, command: bytes, applied: Applied) -> bytes:
        # Of a long command, only length and checksum are kept. Commands are padded, so that the log
        # grows faster than the state.
        value = command.decode().rstrip() if len(command) <= 1000 else f"{len(command)}:{zlib.crc32(command)}"
        word, _, rest = value.partition(":")
        if word in ("sleep", "block", "raise"):
            node, what, _ = rest.split(":", 2)
            if int(node) == self.node_id:
                if word == "raise":
                    raise raised(what, value)
                while not Path(what).exists():
                    if word == "sleep":
                        await asyncio.sleep(0.05)
                    else:
                        time.sleep(0.05)
        assert applied.index > self.last_index, f"index {applied.index} after {self.last_index}"
        self.last_index = applied.index
        self.lines.append(f"{applied.index} {value}")
        return str(len(self.lines) - 1).encode()

    def snapshot(self) -> bytes:
        return "".join(f"{line}\n" for line in self.lines).encode()

    def restore(self, snapshot: bytes) -> None:
        self.lines = snapshot.decode().splitlines()
        self.last_index = int(self.lines[-1].partition(" ")[0]) if self.lines else 0


class Bulky(Journal):
    """A journal whose state has so many MiB more. They cost little to make: each is its number and
    the last index, repeated."""

    def __init__(self, node_id: int = 0, mib: int = 0) -> None:
        super().__init__(node_id)
        self.mib = mib

    @staticmethod
    def _block(number: int, index: int) -> bytes:
        return f"{number:07d},{index:07d};".encode() * (1 << 16)

    def snapshot(self) -> Any:
        head = super().snapshot()
        index = self.last_index

        def chunks() -> Iterator[bytes]:
            yield len(head).to_bytes(8, "big") + head
            for number in range(self.mib):
                yield self._block(number, index)

        return chunks()

    def restore_chunks(self, chunks: Iterable[bytes]) -> None:
        """Checks every block, and holds only one at a time."""
        data = bytearray()
        head_done = False
        number = 0
        for chunk in chunks:
            data += chunk
            if not head_done and len(data) >= 8 and len(data) >= 8 + int.from_bytes(data[:8], "big"):
                size = int.from_bytes(data[:8], "big")
                super().restore(bytes(data[8 : 8 + size]))
                del data[: 8 + size]
                head_done = True
            while head_done and len(data) >= 1 << 20:
                assert data[: 1 << 20] == self._block(number, self.last_index), f"block {number}"
                del data[: 1 << 20]
                number += 1
        assert number == self.mib and not data, f"{number} blocks and {len(data)} bytes"

    def restore(self, snapshot: bytes) -> None:
        raise AssertionError("not called where there is restore_chunks")


class Rows:
    """A durable store that keeps each command as a row of its own SQLite file, as a program would
    write it."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.db = sqlite3.connect(path, timeout=0.01, check_same_thread=False)
        weakref.finalize(self, self.db.close)
        self.db.execute("CREATE TABLE IF NOT EXISTS data (place INTEGER PRIMARY KEY, command BLOB)")

    def applied_index(self) -> int:
        ((index,),) = self.db.execute("SELECT coalesce(max(place), 0) FROM data")
        return int(index)

    def apply(self, command: bytes, applied: Applied) -> None:
        with self.db:
            self.db.execute("INSERT INTO data VALUES (?, ?)", (applied.index, command))

    def rows(self) -> list[tuple[int, bytes]]:
        return self.db.execute("SELECT * FROM data ORDER BY place").fetchall()

    def snapshot(self) -> bytes:
        return json.dumps([(place, command.decode()) for place, command in self.rows()]).encode()

    def restore(self, snapshot: bytes) -> None:
        with self.db:
            self.db.execute("DELETE FROM data")
            rows = [(place, command.encode()) for place, command in json.loads(snapshot)]
            self.db.executemany("INSERT INTO data VALUES (?, ?)", rows)
