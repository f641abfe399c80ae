"""`Isolation`: the optional interface of a store whose commands need not wait for its queries."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any, Protocol

#: A query calls this, unless it is None, once it has finished reading the state.
type Ended = Callable[[], None] | None
#: Runs an encoded query. The last argument is the result of `Isolation.current`, or None to read the store itself.
type Work = Callable[[bytes, Ended, Any], bytes | None]


class Frozen(Protocol):
    """One state of a store."""

    #: Whether nothing has been applied since.
    is_current: bool


class Isolation[F: Frozen](ABC):
    """Used on the node's home loop only (S56, isolated queries)."""

    @abstractmethod
    def covers(self, query: bytes) -> bool:
        """Returns False if commands must wait for this query anyway."""

    @abstractmethod
    def current(self) -> F | None:
        """Returns the state for the next queries, which must run in turn. It is valid until the event loop continues.

        None means that commands must wait for them.
        """

    @abstractmethod
    def keep(self, frozen: F, watch: int) -> None:
        """Leaves the current state to one query that is still running. `watch` is its token if it is a watch, or 0."""

    @abstractmethod
    def release(self, frozen: F) -> None:
        """Frees a kept state. If its query is still running, it soon raises."""

    @abstractmethod
    def has_room(self) -> bool:
        """Returns False if new queries must wait, because the kept states need too much memory."""

    @abstractmethod
    def watch_work(self, token: int) -> Work:
        """Returns what runs a watched query, and tells the store's `WatchIndex` what that has read."""
