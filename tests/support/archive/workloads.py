"""Workloads for the tests that restore archives. Each makes numbered writes, and has a model of the state after them.

A write takes effect only if it is the next one, so a test can repeat it until it knows the outcome.
"""

import random
from pathlib import Path
from typing import Annotated, Any, NamedTuple

from raftify_ffi import Raft, Replicated, Since, command, kit


class Write(NamedTuple):
    number: int
    key: str
    #: None deletes the key.
    value: str | None


def draw_write(rng: random.Random, number: int, size: int = 20) -> Write:
    is_delete = size <= 20 and rng.random() < 0.25
    return Write(number, f"k{rng.randrange(8)}", None if is_delete else rng.randbytes(size // 2).hex())


class Workload:
    """Its state is the number of the last write, and a dict."""

    def store(self, directory: Path, node_id: int) -> Any:
        raise NotImplementedError

    async def prepare(self, raft: Raft[Any]) -> None:
        pass

    async def write(self, raft: Raft[Any], write: Write) -> None:
        raise NotImplementedError

    async def state(self, raft: Raft[Any]) -> tuple[int, dict[str, str]]:
        raise NotImplementedError

    def model(self, writes: list[Write]) -> tuple[int, dict[str, str]]:
        values = {write.key: self.stored(write) for write in writes}
        return len(writes), {key: value for key, value in values.items() if value is not None}

    def stored(self, write: Write) -> str | None:
        return write.value


class Sql(Workload):
    def store(self, directory: Path, node_id: int) -> Any:
        return kit.SqliteStore(directory / f"{node_id}.db")

    async def prepare(self, raft: Raft[Any]) -> None:
        await kit.SqliteStore.on(raft).executescript(
            "CREATE TABLE IF NOT EXISTS items (key TEXT PRIMARY KEY, value TEXT);"
            "CREATE TABLE IF NOT EXISTS writes (number INTEGER PRIMARY KEY, padding)"
        )

    async def write(self, raft: Raft[Any], write: Write) -> None:
        is_new = "NOT EXISTS (SELECT 1 FROM writes WHERE number = :number)"
        change = (
            f"DELETE FROM items WHERE key = :key AND :value IS NULL AND {is_new}"
            if write.value is None
            else f"INSERT OR REPLACE INTO items SELECT :key, :value WHERE {is_new}"
        )
        # The padding makes a large write change far more pages than fit in one entry.
        record = "INSERT OR IGNORE INTO writes VALUES (:number, randomblob(16 * coalesce(length(:value), 0)))"
        await kit.SqliteStore.on(raft).transaction([(change, write._asdict()), (record, write._asdict())])

    async def state(self, raft: Raft[Any]) -> tuple[int, dict[str, str]]:
        db = kit.SqliteStore.on(raft)
        assert await db.query("PRAGMA integrity_check") == [("ok",)]
        return (await db.query("SELECT count(*) FROM writes"))[0][0], dict(await db.query("SELECT * FROM items"))


class Kit(Workload):
    def store(self, directory: Path, node_id: int) -> Any:
        return kit.SharedState()

    async def write(self, raft: Raft[Any], write: Write) -> None:
        async def change(items: Any) -> None:
            if await items.get("number", 0) == write.number - 1:
                items.set("number", write.number)
                items.delete(write.key) if write.value is None else items.set(write.key, write.value)

        async with kit.on(raft) as shared:
            await shared.dict("items").transaction(change)

    async def state(self, raft: Raft[Any]) -> tuple[int, dict[str, str]]:
        async with kit.on(raft) as shared:
            items = dict(await shared.dict("items").contents())
        return items.pop("number", 0), items


class OldNotes(Replicated, name="Notes"):
    number: int
    texts: dict[str, str]

    def __init__(self) -> None:
        self.number, self.texts = 0, {}

    @command
    def put(self, number: int, key: str, value: str | None) -> None:
        if number == self.number + 1:
            self.number = number
            self.texts.pop(key, None)
            if value is not None:
                self.texts[key] = value


class Notes(Replicated, version=2):
    number: int
    texts: dict[str, str]
    shouted: Annotated[int, Since(2)] = 0

    def __init__(self) -> None:
        self.number, self.texts = 0, {}

    @command
    def put(self, number: int, key: str, value: str | None) -> None:
        if number == self.number + 1:
            self.number = number
            self.texts.pop(key, None)
            if value is not None:
                self.texts[key] = value

    @command(since=2)
    def shout(self, number: int, key: str, value: str | None) -> None:
        if number == self.number + 1:
            self.shouted += 1
            self.put(number, key, value and value.upper())


class VersionedClass(Workload):
    """Its nodes start with `OldNotes`. The test deploys `Notes`, and activates its version."""

    def __init__(self) -> None:
        self.deployed: type[Replicated] = OldNotes
        #: The number of the first write in version 2.
        self.upgraded_at: int | None = None

    def _is_shouted(self, write: Write) -> bool:
        return self.upgraded_at is not None and write.number >= self.upgraded_at

    def store(self, directory: Path, node_id: int) -> Any:
        return self.deployed()

    async def write(self, raft: Raft[Any], write: Write) -> None:
        await raft.call(Notes.shout if self._is_shouted(write) else type(raft.store).put, *write)

    async def state(self, raft: Raft[Any]) -> tuple[int, dict[str, str]]:
        number, texts, shouted = await raft.read(lambda notes: (notes.number, dict(notes.texts), notes.shouted))
        assert shouted == max(0, number + 1 - (self.upgraded_at or number + 1))
        return number, texts

    def stored(self, write: Write) -> str | None:
        return write.value.upper() if write.value and self._is_shouted(write) else write.value
