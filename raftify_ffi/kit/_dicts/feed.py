"""Follows the changes of a dict, so that a watch costs the cluster only as much as what has changed.

Every step stores its progress before the next `await`, so a cancelled or failed call can simply be repeated.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Final

from ..._errors import RaftError, Refused
from ..._ffi.timeouts import Timeout
from .._common.part import PartProxy
from .._common.retry import with_retries
from .._common.tracker import StateTracker
from .history import Change, Changes
from .state import Dicts, KeyPage

#: The keys in each query of a scan. Commands wait while a node answers it.
PAGE_KEYS: Final = 2000


class BeginAgain(RaftError):
    """The requested changes of a dict are no longer retained, a restore has undone some, a repair has replaced the state,
    or the version comes from another cluster.

    Read the dict with `contents()`, and resume with `changes(since=contents.version)`.
    """


class Feed:
    """Reads the changes of the keys with a prefix, after the version `since`. With `retries`, it outlasts outages."""

    def __init__(
        self, part: PartProxy, name: str, prefix: str, since: int | None, limit: Timeout, *, retries: bool = True
    ) -> None:
        self.tracker = tracker = StateTracker(part, limit)
        self.name, self.prefix = name, prefix
        self.since = since
        #: Whether the last read returned all changes, and no later one has been announced.
        self.is_current = False
        self._retries = retries
        #: Whether `since` may come from another cluster. A stale read cannot tell that from a node that is behind.
        self._may_be_foreign = bool(since) and not part.caller.is_stale
        self._part = part.within(limit)
        self._newest = (
            tracker.watch(Dicts.newest_with_prefix, name, prefix) if prefix else tracker.watch(Dicts.newest, name)
        )

    async def ask[T](self, call: Callable[[], Awaitable[T]]) -> T:
        return await (with_retries(call) if self._retries else call())

    async def wait(self) -> None:
        """Waits until there may be changes to read. The first call waits only for the cluster."""
        newest = await anext(self._newest)
        self.since, self.is_current = newest if self.since is None else self.since, False

    async def read(self) -> list[Change]:
        """Returns the next changes, of which there may be none. Raises `BeginAgain` if some may be missing."""

        def call() -> Awaitable[Changes]:
            assert self.since is not None
            if self.prefix:
                return self.tracker.query(Dicts.changes_with_prefix, self.name, self.since, self.prefix)
            return self.tracker.query(Dicts.changes_since, self.name, self.since)

        try:
            reply = await self.ask(call)
        except Refused as refused:
            raise BeginAgain(refused.text) if refused.code == "begin_again" else refused from None
        if self.tracker.was_repaired:
            self.is_current = False
            raise BeginAgain(
                f"a repair has replaced the cluster's state, so the dict {self.name[:100]!r} may differ from the "
                "changes that you have received; read the dict again, then resume"
            )
        # A reply with a later version proves that the cluster has reached this one.
        if self._may_be_foreign and reply.version == self.since and not await self._has_reached(reply.version):
            raise BeginAgain(
                f"this cluster has never reached version {self.since} of the dict {self.name[:100]!r}, so that version "
                "comes from another cluster, or from before this one was created again; read the dict again, then resume"
            )
        self._may_be_foreign = False
        self.since, self.is_current = reply.version, not reply.is_full
        return reply.changes

    async def _has_reached(self, version: int) -> bool:
        """Returns false if later changes may get this version or a lower one."""
        if version <= await self.ask(partial(self._part.call, Dicts.highest_version, self.name)):
            return True
        # No version is lower than the log index of its write.
        status = await self.ask(self._part.caller.cluster_status)
        return version <= status.commit_index


class Copy:
    """A local copy of the keys of a feed. It is loaded in pages, and the feed corrects what changes meanwhile.

    It is loaded again if the state was replaced, which causes no changes in the feed.
    """

    def __init__(self, feed: Feed) -> None:
        self._feed = feed
        self._start_over()

    def _start_over(self) -> None:
        self._feed.tracker.reset()
        self.data: dict[str, bytes] = {}
        #: Whether the first page has been read, and the key after which the next page starts, if there is one.
        self._has_begun = False
        self._after: str | None = None

    async def update(self) -> None:
        """Makes `data` equal to the keys at the feed's version."""
        feed = self._feed
        while feed.tracker.was_replaced or not (self._has_begun and self._after is None and feed.is_current):
            try:
                if feed.tracker.was_replaced:
                    self._start_over()
                elif not self._has_begun:
                    await self._begin()
                elif not feed.is_current:
                    self._apply(await feed.read())
                else:
                    self._add(await self._page())
                    feed.is_current = False
            except BeginAgain:
                self._start_over()

    async def _page(self) -> KeyPage:
        feed = self._feed
        call = partial(feed.tracker.query, Dicts.key_page, feed.name, feed.prefix, self._after, PAGE_KEYS)
        return await feed.ask(call)

    async def _begin(self) -> None:
        feed = self._feed
        page = await self._page()
        # A whole dict that fits in a page is read again, because `contents` keeps the order of insertion.
        if page.next is None and not feed.prefix:
            items, feed.since = await feed.ask(partial(feed.tracker.query, Dicts.contents, feed.name))
            self.data = {key: item.data for key, item in items.items()}
        else:
            self._add(page)
            feed.since = page.version
        self._has_begun = feed.is_current = True

    def _add(self, page: KeyPage) -> None:
        self.data.update((key, data) for key, data, _ in page.items)
        self._after = page.next

    def _apply(self, changes: list[Change]) -> None:
        for change in changes:
            if change.data is None:
                self.data.pop(change.key, None)
            else:
                self.data[change.key] = change.data


class Copies(AsyncIterator[dict[str, bytes]]):
    """Yields the keys of a feed whenever they have changed. It waits while there is no leader."""

    def __init__(self, feed: Feed) -> None:
        self._feed = feed
        self._copy = Copy(feed)
        self._last: dict[str, bytes] | None = None

    async def __anext__(self) -> dict[str, bytes]:
        if self._feed.since is None:
            await self._feed.wait()
        while True:
            await self._copy.update()
            if self._copy.data != self._last:
                self._last = self._copy.data.copy()
                return self._last
            await self._feed.wait()
