"""Routes records to the nodes and clients of one event loop, by the source number that the library assigned.

A node's records may arrive before its start call has returned its number, and are buffered until then. Everything
except `detach_all` is called on the event loop's thread.
"""

import asyncio
import itertools
from typing import Protocol

from .._errors import RaftError, error_from_json
from .._ffi import logs
from .._ffi.constants import EVENT_LOG
from .._ffi.event_queue import Record


class Source(Protocol):
    """A node or a client."""

    def on_record(self, record: Record) -> None:
        """Handles a record that is not the completion of a token."""

    def completed_with(self, error: RaftError) -> RaftError:
        """Returns the error for a failed request, possibly with details known only to this process."""

    def close_hard(self) -> bool:
        """Closes the node or client without an event loop. Thread-safe, and blocks for a few seconds at most.
        Returns False if it could not be freed.
        """

    def forked(self) -> None:
        """Called in a forked child, where the node or client is unusable."""


class Sources:
    """Delivers each record to the node or client it belongs to."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._by_number: dict[int, Source] = {}
        #: The number of nodes currently starting. A record from an unknown source can only belong to a node while this
        #: is nonzero.
        self._starting = 0
        #: Records from unknown sources, by source number.
        self._unclaimed: dict[int, list[Record]] = {}

    def deliver(self, record: Record) -> None:
        try:
            owner = self._by_number.get(record.source)
            if owner is not None:
                owner.on_record(record)
            elif self._starting:
                self._unclaimed.setdefault(record.source, []).append(record)
            elif record.kind == EVENT_LOG:
                logs.hand_over(record.data)
        except Exception as error:
            # One failing record must not block the others.
            self._loop.call_exception_handler(
                {"message": "raftify: failed to handle a record from the native library", "exception": error}
            )

    def failure(self, record: Record) -> RaftError:
        """Returns the error for a request that has failed."""
        error = error_from_json(record.data or {"code": record.status})
        owner = self._by_number.get(record.source)
        return error if owner is None else owner.completed_with(error)

    def starts(self) -> None:
        """Records that a node is starting."""
        self._starting += 1

    def attach(self, number: int, source: Source) -> None:
        """Routes the records with this number to `source`, and immediately delivers any that were buffered."""
        self._by_number[number] = source
        for record in self._unclaimed.pop(number, ()):
            source.on_record(record)

    def started(self) -> None:
        """Records that a start attempt has finished.

        If no other start is in progress, any unclaimed records come from failed starts. Their log lines are still
        written.
        """
        self._starting -= 1
        if self._starting == 0:
            unclaimed, self._unclaimed = self._unclaimed, {}
            for record in itertools.chain.from_iterable(unclaimed.values()):
                self.deliver(record)

    def detach(self, number: int) -> None:
        self._by_number.pop(number, None)
        self._unclaimed.pop(number, None)

    def detach_all(self) -> None:
        self._by_number.clear()
