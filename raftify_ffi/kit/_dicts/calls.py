"""Sends a client's dict reads and writes. Concurrent ones for the same dict are batched (`_calls/batcher.py`)."""

from __future__ import annotations

from collections.abc import Awaitable, Coroutine
from typing import Any, Final, Generic, NamedTuple

from ..._calls.batcher import RETRY_ALONE, ByName
from ..._errors import Refused
from ..._ffi.timeouts import Timeout
from ..._replicated.api.classes import MAX_COMMAND_ITEMS
from .._common.errors import WrongType
from .._common.part import PartProxy
from .._common.typed import V, ValueCodec
from .._common.upgrade import OLDER_RELEASE
from .._common.values import text_of
from .feed import Feed
from .items import Item, describe_key
from .state import REJECTED, Dicts

#: The maximum number of keys in one query. Commands wait while a node answers it.
_MAX_KEYS_PER_QUERY: Final = 1000
#: How often a delete in library format 1 tries to learn whether a contended key existed.
_DELETE_ATTEMPTS: Final = 5


class Write(NamedTuple):
    """The keys to set, or to delete if the value is None, and the TTLs in seconds of those that expire."""

    values: dict[str, bytes | None]
    ttls: dict[str, float]


#: The name of a dict and the deadline of a call. Calls are batched only if both match.
At = tuple[str, Timeout]


class DictCalls:
    """Sends reads and unconditional writes."""

    def __init__(self, part: PartProxy) -> None:
        self.part = part
        self._reads = ByName(self.find, None)
        self._writes = ByName(self._write, part.caller.abandoned)

    def read(self, at: At, key: str) -> Awaitable[Item | None]:
        return self._reads.of(at).ask(key)

    def write(self, at: At, write: Write) -> Coroutine[Any, Any, int]:
        """Returns the new version of the keys, or 0 if the write only deletes one key that does not exist."""
        size = sum(map(len, filter(None, write.values.values())))
        return self._writes.of(at).ask(write, size, write.values.keys())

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
                return [await _delete(part, name, *values)]
            return [await part.call(Dicts.write, name, values, {}, ttls)]
        values = {key: data for write in writes for key, data in write.values.items()}
        ttls = {key: ttl for write in writes for key, ttl in write.ttls.items()}
        # A cluster in library format 1 rejects this command. The writes are then sent one by one.
        versions = await part.call(Dicts.write_each, name, values, [len(write.values) for write in writes], ttls)
        return [RETRY_ALONE if version == REJECTED else version for version in versions]


async def _delete(part: PartProxy, name: str, key: str) -> int:
    """Deletes a key. Returns the version of that change, or 0 if the key does not exist."""
    try:
        return (await part.call(Dicts.write_each, name, {key: None}, [1], {}))[0]
    except Refused as error:
        if error.code != OLDER_RELEASE:
            raise
    for _ in range(_DELETE_ATTEMPTS):
        if (item := await part.call(Dicts.get, name, key)) is None:
            return 0
        try:
            return await part.call(Dicts.write, name, {key: None}, {key: item.version}, {})
        except Refused as error:
            if error.code != "changed":
                raise
    return await part.call(Dicts.write, name, {key: None}, {}, {})


class StoredDict(Generic[V]):
    """The calls and codec of one dict, which its handle, transactions and iterators share."""

    def __init__(self, calls: DictCalls, name: str, limit: Timeout, codec: ValueCodec[V]) -> None:
        self._calls, self._name, self._limit = calls, name, limit
        self.part = calls.part.within(limit)
        self.codec = codec

    def encode(self, key: str, value: V) -> bytes:
        return self.codec.encode(repr(text_of("dict key", key)), value)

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
        if (count := max(len(values), len(versions))) > MAX_COMMAND_ITEMS:
            raise Refused(
                f"one write to the dict {self._name[:100]!r} has {count:,} keys, but the limit is {MAX_COMMAND_ITEMS:,}; "
                "split it into several calls",
                code="too_many",
                data={"limit": MAX_COMMAND_ITEMS},
                committed=False,
            )
        if versions:
            return self.part.call(Dicts.write, self._name, values, versions, ttls)
        return self._calls.write((self._name, self._limit), Write(values, ttls))

    def feed(self, prefix: str, since: int | None, *, retries: bool = True) -> Feed:
        return Feed(self.part, self._name, prefix, since, self._limit, retries=retries)
