"""Blocking handles for shared dicts."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from ..._client.blocking_watch import BlockingWatch
from .._common.runner import BlockingHandle, plain, refuse_async
from .._common.values import Span
from .handles import Change, Contents, Dict, Entry, Transaction
from .state import Dicts

T = TypeVar("T")


class BlockingDict(BlockingHandle[Dict]):
    """The synchronous version of `Dict`. Keys are strings, and values must be JSON-serializable or bytes."""

    def get(self, key: str, default: Any = None) -> Any:
        """Returns the value of a key, or `default`."""
        return self._run("get()", lambda one: one.get(key, default))

    def entry(self, key: str) -> Entry | None:
        """Returns the value of a key with its version, or None."""
        return self._run("entry()", lambda one: one.entry(key))

    def set(self, key: str, value: Any, *, ttl: Span | None = None, if_version: int | None = None) -> int:
        """Sets a key, and returns its new version."""
        if if_version is not None or self._runner.is_busy:
            return self._run("set()", lambda one: one.set(key, value, ttl=ttl, if_version=if_version))
        values, ttls = self._checker._write_of(key, value, ttl)
        return self._runner.call("set()", "dicts", Dicts.write, self._checker.name, values, {}, ttls)

    def delete(self, key: str, *, if_version: int | None = None) -> None:
        """Deletes a key if it exists."""
        self._run("delete()", lambda one: one.delete(key, if_version=if_version))

    def update(self, values: Mapping[str, Any], *, ttl: Span | None = None) -> int:
        """Sets several keys atomically, and returns their new version."""
        return self._run("update()", lambda one: one.update(values, ttl=ttl))

    def contents(self) -> Contents:
        """Returns a consistent copy of the whole dict."""
        return self._run("contents()", lambda one: one.contents())

    def transaction(self, work: Callable[[BlockingTransaction], T]) -> T:
        """Runs `work` as an atomic transaction over several keys, and returns its result.

        `work` is called again if another client changes a key that it has read.
        """

        async def begin(one: Dict) -> Transaction:
            return Transaction(one)

        refuse_async("transaction()", work)
        tries = 0
        while True:
            transaction = self._run("transaction()", begin)
            failure: Exception | None = None
            try:
                result = plain("transaction()", work(BlockingTransaction(self, transaction)))
            except Exception as error:
                failure = error
            if self._ends(transaction, failure, tries):
                return result
            tries += 1

    def _ends(self, transaction: Transaction, failure: Exception | None, tries: int) -> bool:
        return self._run("transaction()", lambda _: transaction._ends(failure, tries))

    def watch(self, key: str | None = None, default: Any = None) -> BlockingWatch[Any]:
        """Returns an iterator that yields a key's current value, and a new one whenever it changes.

        Without a key, it yields the whole dict.
        """
        return BlockingWatch(self._run, lambda one: one.watch() if key is None else one.watch(key, default))

    def changes(self, *, since: int | None = None) -> BlockingWatch[Change]:
        """Returns an iterator over every change, as `Dict.changes` does."""
        return BlockingWatch(self._run, lambda one: one.changes(since=since))


class BlockingTransaction:
    """The reads and pending writes of one attempt at a `BlockingDict.transaction`."""

    def __init__(self, of: BlockingDict, transaction: Transaction) -> None:
        self._of = of
        self._transaction = transaction

    def get(self, key: str, default: Any = None) -> Any:
        """Returns the value of a key, or `default`."""
        return self._of._run("get()", lambda _: self._transaction.get(key, default))

    def set(self, key: str, value: Any, *, ttl: Span | None = None) -> None:
        """Sets a key when the transaction commits. `ttl` works as in `Dict.set`."""
        self._transaction.set(key, value, ttl=ttl)

    def delete(self, key: str) -> None:
        """Deletes a key when the transaction commits."""
        self._transaction.delete(key)
