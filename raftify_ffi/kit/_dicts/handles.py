"""Async handles for shared dicts."""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar, overload

from ..._errors import RaftError, Refused
from ..._ffi.timeouts import Timeout
from .._common.part import Values, bounded
from .._common.retry import with_retries
from .._common.values import Span, result_of, text_of, time_of, value_of, written
from .calls import DictCalls, Write
from .state import Dicts, Item

T = TypeVar("T")

#: The maximum backoff before a transaction is retried, in seconds per previous attempt.
_BACKOFF_STEP_S: Final = 0.01


class BeginAgain(RaftError):
    """The requested changes of a dict are no longer retained.

    Read the dict with `contents()`, and resume with `changes(since=contents.version)`.
    """


class Entry(NamedTuple):
    """A key's value, and the version in which it was set."""

    value: Any
    version: int


class Change(NamedTuple):
    """A change of a key. If the key was deleted or has expired, `deleted` is true and the value is None.

    Every change has its own `version`, which you can pass to `changes(since=…)` and as `if_version`.
    """

    key: str
    value: Any
    version: int
    deleted: bool


class Contents(dict[str, Any]):
    """A consistent copy of a whole dict. Follow later changes with `changes(since=contents.version)`."""

    version: int


class Dict:
    """A replicated key-value map. Keys are strings, and values must be JSON-serializable or bytes."""

    def __init__(self, calls: DictCalls, name: str, limit: Timeout) -> None:
        self._calls = calls
        self._place = bounded(calls.place, limit)
        self.name = text_of("dict()", name)
        self._at = name, limit

    async def get(self, key: str, default: Any = None) -> Any:
        """Returns the value of a key, or `default`."""
        entry = await self.entry(key)
        return default if entry is None else entry.value

    async def entry(self, key: str) -> Entry | None:
        """Returns the value of a key with its version, or None."""
        item = await self._calls.read(self._at, key)
        return None if item is None else Entry(value_of(item.data), item.version)

    async def set(self, key: str, value: Any, *, ttl: Span | None = None, if_version: int | None = None) -> int:
        """Sets a key, and returns its new version.

        Args:
            key: The key to set.
            value: The value. It must be JSON-serializable or bytes.
            ttl: The time after which the key expires, unless it is set again.
            if_version: Compare-and-swap: set the key only if it still has this version. 0 means that it must not
                exist.

        Raises:
            Refused: The key's version differs from `if_version`. The error's `code` is `changed`.
        """
        if if_version is not None:
            return await self._write({key: value}, {key: if_version}, ttl)
        return await self._calls.write(self._at, self._write_of(key, value, ttl))

    def _write_of(self, key: str, value: Any, ttl: Span | None) -> Write:
        """Validates and encodes the arguments of `set`."""
        values: dict[str, bytes | None] = {text_of("dict key", key): written(repr(key), value)}
        return Write(values, {} if ttl is None else {key: time_of("ttl", ttl)})

    async def delete(self, key: str, *, if_version: int | None = None) -> None:
        """Deletes a key if it exists. `if_version` works as in `set`."""
        transaction = Transaction(self)
        transaction.delete(key)
        if if_version is not None:
            transaction._versions[key] = if_version
        await transaction._write()

    async def update(self, values: Mapping[str, Any], *, ttl: Span | None = None) -> int:
        """Sets several keys atomically, and returns their new version."""
        return await self._write(values, {}, ttl)

    async def _write(
        self, values: Mapping[str, Any], versions: Mapping[str, int | None], ttl: Span | None = None
    ) -> int:
        transaction = Transaction(self)
        for key, value in values.items():
            transaction.set(key, value, ttl=ttl)
        transaction._versions.update({key: version for key, version in versions.items() if version is not None})
        return await transaction._write()

    async def contents(self) -> Contents:
        """Returns a consistent copy of the whole dict."""
        state = await self._place.call(Dicts.contents, self.name)
        found = Contents({key: value_of(item.data) for key, item in state.items.items()})
        found.version = state.version
        return found

    async def transaction(self, work: Callable[[Transaction], Awaitable[T]]) -> T:
        """Runs `work` as an atomic transaction over several keys, and returns its result.

        Transactions are optimistic: `work` is called again if another client changes a key that it has read. If
        `work` raises, nothing is written.

        Example:
            ```python
            async def move(money: Transaction) -> None:
                money.set("ann", await money.get("ann") - 10)
                money.set("bob", await money.get("bob") + 10)

            await accounts.transaction(move)
            ```
        """
        tries = 0
        while True:
            transaction = Transaction(self)
            failure: Exception | None = None
            try:
                result = await result_of(work(transaction))
            except Exception as error:
                failure = error
            if await transaction._ends(failure, tries):
                return result
            tries += 1

    @overload
    def watch(self) -> Values[dict[str, Any]]: ...
    @overload
    def watch(self, key: str, default: Any = None) -> Values[Any]: ...
    def watch(self, key: str | None = None, default: Any = None) -> Values[Any]:
        """Returns an async iterator that yields a key's current value, and a new one whenever it changes.

        Without a key, it yields the whole dict. Values that follow each other quickly may be skipped, but the latest
        always arrives.
        """
        if key is None:
            return Values(
                self._place.watch(Dicts.all_data, self.name),
                lambda found: {key: value_of(data) for key, data in found.items()},
            )
        return Values(
            self._place.watch(Dicts.data, self.name, key),
            lambda data: default if data is None else value_of(data),
        )

    def changes(self, *, since: int | None = None) -> Changes:
        """Returns an async iterator that yields every change exactly once, after version `since` or from now on.

        Raises:
            BeginAgain: Some of the changes are no longer retained.
        """
        return Changes(self, since)


class Transaction:
    """The reads and pending writes of one attempt at a `Dict.transaction`."""

    def __init__(self, of: Dict) -> None:
        self._of = of
        self._reads: dict[str, Item | None] = {}
        self._versions: dict[str, int] = {}
        self._values: dict[str, bytes | None] = {}
        self._ttls: dict[str, float] = {}

    async def get(self, key: str, default: Any = None) -> Any:
        """Returns the value of a key, or `default`. It sees the transaction's own writes, and reading
        a key again returns the same value."""
        if key in self._values:
            data = self._values[key]
            return default if data is None else value_of(data)
        if key not in self._reads:
            # Another task of this transaction may read the key concurrently. The first result wins.
            self._reads.setdefault(key, await self._of._calls.read(self._of._at, key))
        item = self._reads[key]
        self._versions[key] = 0 if item is None else item.version
        return default if item is None else value_of(item.data)

    def set(self, key: str, value: Any, *, ttl: Span | None = None) -> None:
        """Sets a key when the transaction commits. `ttl` works as in `Dict.set`."""
        self._values[text_of("dict key", key)] = written(repr(key), value)
        self._ttls.pop(key, None)
        if ttl is not None:
            self._ttls[key] = time_of("ttl", ttl)

    def delete(self, key: str) -> None:
        """Deletes a key when the transaction commits."""
        self._values[key] = None

    async def _write(self) -> int:
        if not self._versions:
            return await self._of._calls.write(self._of._at, Write(self._values, self._ttls))
        return await self._of._place.call(Dicts.write, self._of.name, self._values, self._versions, self._ttls)

    async def _ends(self, failure: Exception | None, tries: int) -> bool:
        """Commits the transaction. Returns False if it must be retried because another client changed a key that it
        read. Otherwise raises `failure`, if any. A conflict takes precedence, since the work may have failed on an
        inconsistent view of the keys."""
        if failure is not None:
            self._values, self._ttls = {}, {}
        if self._versions or self._values:
            try:
                await self._write()
            except Refused as refused:
                if refused.code != "changed":
                    raise
                await asyncio.sleep(random.random() * _BACKOFF_STEP_S * tries)
                return False
        if failure is not None:
            raise failure
        return True


class Changes(AsyncIterator[Change]):
    """Yields every change of a dict, in order. It waits while there is no leader."""

    def __init__(self, of: Dict, since: int | None) -> None:
        self._of = of
        self._since = since
        self._newest = of._place.watch(Dicts.newest, of.name)
        self._found: deque[Change] = deque()

    async def __anext__(self) -> Change:
        if self._since is None:
            self._since = await anext(self._newest)
        while not self._found:
            if not await self._read(self._since):
                await anext(self._newest)
        return self._found.popleft()

    async def _read(self, since: int) -> bool:
        """Reads the next changes after version `since`, and returns whether there were any."""
        place, name = self._of._place, self._of.name
        try:
            part = await with_retries(partial(place.call, Dicts.changes_since, name, since))
        except Refused as refused:
            raise BeginAgain(refused.text) if refused.code == "begin_again" else refused from None
        for one in part.changes:
            value = None if one.data is None else value_of(one.data)
            self._found.append(Change(one.key, value, one.version, one.data is None))
        self._since = part.version
        return bool(part.changes)
