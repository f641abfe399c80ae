"""Sends a client's dict reads and writes. Concurrent ones for the same dict are batched (`_calls/batcher.py`)."""

import asyncio
import time
from collections.abc import Awaitable, Coroutine
from contextlib import AsyncExitStack
from typing import Any, Final, NamedTuple
from weakref import WeakValueDictionary

from ..._calls.batcher import RETRY_ALONE, ByName
from ..._classes.definition.arguments import MAX_COMMAND_ITEMS
from ..._errors import RaftTimeout, Refused
from ..._ffi.timeouts import Timeout, remaining
from ..._util.backoff import FULL_JITTER, jittered
from .._common.declared_fields import is_small
from .._common.errors import WrongType
from .._common.library_format import missing_format
from .._common.part import PartProxy
from .._common.typed import ValueCodec
from .._common.values import text_of
from .feed import Feed
from .items import Item, describe_key
from .state import REJECTED, Dicts

#: The maximum number of keys in one query. Commands wait while a node answers it.
_MAX_KEYS_PER_QUERY: Final = 1000
#: How often a write of records tries compare-and-swap if it has no unknown fields to keep. It is then sent
#: unconditionally, so that it cannot starve on a contended key.
_SWAP_ATTEMPTS: Final = 3
#: The maximum backoff after a conflict, in seconds per previous attempt.
_BACKOFF_STEP_S: Final = 0.01
#: After this long, a client tries again whether the cluster has the library format for `Dicts.write_declared`.
_FORMAT_RECHECK_S: Final = 10.0


class Write(NamedTuple):
    """The keys to set, or to delete if the value is None, and the TTLs in seconds of those that expire."""

    values: dict[str, bytes | None]
    ttls: dict[str, float]


class Swap(NamedTuple):
    """A write that needs each of its keys to have a certain version."""

    write: Write
    versions: dict[str, int]


#: The name of a dict and the deadline of a call. Calls are batched only if both match.
At = tuple[str, Timeout]


class DictCalls:
    """Sends reads, and the writes that can share a command."""

    def __init__(self, part: PartProxy) -> None:
        self.part = part
        self._reads = ByName(self.find, None)
        self._writes = ByName(self._write, part.caller.abandoned)
        self._swaps = ByName(self._swap, part.caller.abandoned, beside=self._writes)
        self._declared_writes = ByName(self._write_declared, part.caller.abandoned, beside=self._writes)
        #: Until this `time.monotonic()`, the cluster is assumed to lack `Dicts.write_declared`.
        self._older_format_until = 0.0
        self._turns: WeakValueDictionary[tuple[asyncio.AbstractEventLoop, str, str], asyncio.Lock] = (
            WeakValueDictionary()
        )

    def read(self, at: At, key: str) -> Awaitable[Item | None]:
        return self._reads.of(at).ask(key)

    def write(self, at: At, write: Write) -> Coroutine[Any, Any, int]:
        """Returns the new version of the keys, or 0 if the write only deletes one key that does not exist."""
        size = sum(map(len, filter(None, write.values.values())))
        return self._writes.of(at).ask(write, size, write.values.keys())

    async def write_declared(self, at: At, write: Write, fields: bytes) -> int | None:
        """Returns the new version, or None without writing if a stored value may have other fields than these."""
        if time.monotonic() < self._older_format_until:
            return None
        size = sum(map(len, filter(None, write.values.values())))
        version = await self._declared_writes.of((at, fields)).ask(write, size, write.values.keys())
        return None if version == REJECTED else version

    def swap(self, at: At, swap: Swap) -> Coroutine[Any, Any, int]:
        """Returns the new version of the keys, or raises `Refused` if one has changed."""
        size = sum(map(len, filter(None, swap.write.values.values())))
        return self._swaps.of(at).ask(swap, size, swap.versions.keys())

    def turn(self, name: str, key: str) -> asyncio.Lock:
        """Returns a lock with which the swaps of a contended key take turns, instead of conflicting with each other."""
        return self._turns.setdefault((asyncio.get_running_loop(), name, key), asyncio.Lock())

    async def find(self, at: At, keys: list[str]) -> list[Item | None]:
        name, part = at[0], self.part.within(at[1])
        if len(keys) == 1:
            return [await part.call(Dicts.get, name, keys[0])]
        found: list[Item | None] = []
        while len(found) < len(keys):
            found += await part.call(Dicts.find, name, keys[len(found) : len(found) + _MAX_KEYS_PER_QUERY])
        return found

    async def _write(self, at: At, writes: list[Write]) -> list[int]:
        name, part = at[0], self.part.within(at[1])
        if len(writes) == 1:
            values, ttls = writes[0]
            if len(values) == 1 and None in values.values():
                return await part.call(Dicts.write_each, name, values, [1], {})
            return [await part.call(Dicts.write, name, values, {}, ttls)]
        # A cluster in library format 1 rejects this command. The writes are then sent one by one.
        versions = await part.call_in_active_format(Dicts.write_each, name, *_joined(writes))
        return [RETRY_ALONE if version == REJECTED else version for version in versions]

    async def _write_declared(self, batch: tuple[At, bytes], writes: list[Write]) -> list[int]:
        (name, limit), fields = batch
        try:
            part = self.part.within(limit)
            return await part.call_in_active_format(Dicts.write_declared, name, *_joined(writes), fields)
        except Refused as refusal:
            if missing_format(Dicts.write_declared, refusal) is None:
                refusal._from_kit()
                raise
        self._older_format_until = time.monotonic() + _FORMAT_RECHECK_S
        return [REJECTED] * len(writes)

    async def _swap(self, at: At, swaps: list[Swap]) -> list[int]:
        """One conflict rejects the whole command. The batcher then sends the swaps one by one."""
        values = {key: data for swap in swaps for key, data in swap.write.values.items()}
        versions = {key: version for swap in swaps for key, version in swap.versions.items()}
        ttls = {key: ttl for swap in swaps for key, ttl in swap.write.ttls.items()}
        return [await self.part.within(at[1]).call(Dicts.write, at[0], values, versions, ttls)] * len(swaps)


def _joined(writes: list[Write]) -> tuple[dict[str, bytes | None], list[int], dict[str, float]]:
    """Returns the values of all writes, the number that each one has, and their TTLs."""
    values = {key: data for write in writes for key, data in write.values.items()}
    ttls = {key: ttl for write in writes for key, ttl in write.ttls.items()}
    return values, [len(write.values) for write in writes], ttls


async def back_off(previous_attempts: int) -> None:
    await asyncio.sleep(jittered(_BACKOFF_STEP_S * previous_attempts, FULL_JITTER))


class StoredDict[V = Any]:
    """The calls and codec of one dict, which its handle, transactions and iterators share."""

    def __init__(self, calls: DictCalls, name: str, limit: Timeout, codec: ValueCodec[V]) -> None:
        self._calls, self._name, self._limit = calls, name, limit
        self.part = calls.part.within(limit)
        self.codec = codec

    def encode(self, key: str, value: V) -> bytes:
        return self.codec.encode(repr(text_of("dict key", key)), value)

    def merge(self, key: str, item: Item | None, data: bytes) -> bytes:
        """Returns `data` with the fields of the stored item that the type does not declare."""
        return data if item is None else self.codec.merge(describe_key(self._name, key), item.data, data)

    def decode(self, key: str, data: bytes) -> V:
        try:
            return self.codec.decode(key, data)
        except WrongType:
            pass  # describing a key takes longer than decoding its value, so only errors do that
        return self.codec.decode(describe_key(self._name, key), data)

    def decoded(self, data: dict[str, bytes]) -> dict[str, V]:
        try:
            return dict(zip(data, map(self.codec.decode, data, data.values())))
        except WrongType:
            return {key: self.decode(key, one) for key, one in data.items()}

    def read(self, key: str) -> Awaitable[Item | None]:
        return self._calls.read((self._name, self._limit), key)

    def find(self, keys: list[str]) -> Awaitable[list[Item | None]]:
        return self._calls.find((self._name, self._limit), keys)

    def write(
        self, values: dict[str, bytes | None], versions: dict[str, int], ttls: dict[str, float]
    ) -> Awaitable[int]:
        """Writes the values if the keys in `versions` still have them. Only unconditional writes are batched."""
        self._check_count(max(len(values), len(versions)))
        if versions:
            return self.part.call(Dicts.write, self._name, values, versions, ttls)
        return self._calls.write((self._name, self._limit), Write(values, ttls))

    def store(self, values: dict[str, bytes], ttls: dict[str, float]) -> Awaitable[int]:
        """Sets keys, and keeps the stored fields that the type does not declare. Returns the new version."""
        if self.codec.has_records and values:
            return self._store_records(values, ttls)
        return self.write(dict(values), {}, ttls)

    async def store_if_unchanged(self, key: str, data: bytes, version: int, ttls: dict[str, float]) -> int:
        """Like `store`, if the key has this version."""
        if self.codec.has_records and version:
            item = await self.read(key)
            try:
                data = self.merge(key, item, data)
            except Refused:
                await self.write({}, {key: version}, {})  # the caller expects to hear of a conflict first
                raise
        return await self.write({key: data}, {key: version}, ttls)

    async def replace(self, key: str, data: bytes, ttl: float | None) -> bool:
        """Like `store`, if the key exists. Returns whether it does."""
        if self.codec.has_records:
            version = await self._swap_records({key: data}, {} if ttl is None else {key: ttl}, must_exist=True)
            if version is not None:
                return version != 0
        return await self.part.call(Dicts.replace_key, self._name, key, data, ttl)

    async def _store_records(self, values: dict[str, bytes], ttls: dict[str, float]) -> int:
        self._check_count(len(values))
        fields = self.codec.declared_fields
        if fields is not None and all(map(is_small, values.values())):  # the stored values are probably similar
            version = await self._calls.write_declared((self._name, self._limit), Write(dict(values), ttls), fields)
            if version is not None:
                return version
        return await self._swap_records(values, ttls) or await self.write(dict(values), {}, ttls)

    async def _swap_records(
        self, values: dict[str, bytes], ttls: dict[str, float], *, must_exist: bool = False
    ) -> int | None:
        """Merges the values into the stored ones with compare-and-swap, and returns the new version, or 0 if a key that
        must exist does not. Returns None without writing if the keys keep changing, and have no fields to keep."""
        limit, begun, attempts = self.part.caller.limit(self._limit), time.monotonic(), 0
        async with AsyncExitStack() as turn:
            while True:
                items = await self._read_all(list(values))
                if must_exist and None in items.values():
                    return 0
                merged = self._merge_all(values, items)
                if attempts >= _SWAP_ATTEMPTS and merged == values:
                    return None
                if version := await self._try_swap(Write(merged, ttls), items):
                    return version

                if attempts == _SWAP_ATTEMPTS:
                    await turn.enter_async_context(self._calls.turn(self._name, min(values)))
                elif attempts > _SWAP_ATTEMPTS:
                    if remaining(limit, begun) == 0:
                        raise RaftTimeout(
                            f"a write to the dict {self._name[:100]!r} timed out, because other writes kept changing a "
                            "value with fields that this type does not declare; retry, or add those fields to the type",
                            committed=False,
                            retryable=True,
                        )
                    await back_off(attempts - _SWAP_ATTEMPTS)
                attempts += 1

    async def _try_swap(self, write: Write, items: dict[str, Item | None]) -> int | None:
        """Replaces the items. Returns the new version, or None if one of them has changed."""
        versions = {key: 0 if item is None else item.version for key, item in items.items()}
        try:
            return await self._calls.swap((self._name, self._limit), Swap(write, versions))
        except Refused as refused:
            if refused.code != "changed":
                raise
            return None

    async def _read_all(self, keys: list[str]) -> dict[str, Item | None]:
        items = [await self.read(keys[0])] if len(keys) == 1 else await self.find(keys)
        return dict(zip(keys, items))

    def _merge_all(self, values: dict[str, bytes], items: dict[str, Item | None]) -> dict[str, bytes | None]:
        return {key: self.merge(key, items[key], data) for key, data in values.items()}

    def _check_count(self, count: int) -> None:
        if count > MAX_COMMAND_ITEMS:
            raise Refused(
                f"one write to the dict {self._name[:100]!r} has {count:,} keys, but the limit is {MAX_COMMAND_ITEMS:,}; "
                "split it into several calls",
                code="too_many",
                data={"limit": MAX_COMMAND_ITEMS},
                committed=False,
            )._from_kit()

    def feed(self, prefix: str, since: int | None, *, retries: bool = True) -> Feed:
        return Feed(self.part, self._name, prefix, since, self._limit, retries=retries)
