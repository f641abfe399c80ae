"""`StoredDict`: the calls and codec of one dict, which its handle, transactions and iterators share."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Generic

from ..._errors import Refused
from ..._ffi.timeouts import Timeout
from ..._replicated.arguments import MAX_COMMAND_ITEMS
from .._common.errors import WrongType
from .._common.typed import V, ValueCodec
from .._common.values import text_of
from .calls import DictCalls, Write
from .feed import Feed
from .items import Item, describe_key
from .state import Dicts


class StoredDict(Generic[V]):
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
