"""The sources of records: the nodes and clients of one event loop, by the number that the library has
given them.

The records of a node may arrive before its start call has returned its number. They are kept until
then. Everything but `detach_all` is called on the thread of the event loop.
"""

from __future__ import annotations

import asyncio
import itertools
from typing import Final, Protocol

from .._errors import RaftError, error_from_json
from .._ffi import logs
from .._ffi.event_queue import Record
from .._ffi.library import lib

_LOG: Final[int] = lib.RAFTIFY_EVENT_LOG


class Source(Protocol):
    """A node or a client."""

    def on_record(self, record: Record) -> None:
        """Handles a record that is not the completion of a token."""

    def completed_with(self, error: RaftError) -> RaftError:
        """Returns the error for a failed request, and may add to it what is known in this process."""

    def close_hard(self) -> bool:
        """Ends the node or client without an event loop, from any thread, and waits a few seconds
        at most. Returns False if it could not be freed."""

    def forked(self) -> None:
        """Called in a forked child, where nothing of the node or client can be used."""


class Sources:
    """Gives each record to the node or client that it is about."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._by_number: dict[int, Source] = {}
        #: The number of nodes that are being started. Only while there are any can records of an
        #: unknown number belong to a node.
        self._starting = 0
        #: The records of unknown numbers, by the number.
        self._unclaimed: dict[int, list[Record]] = {}

    def deliver(self, record: Record) -> None:
        source, kind = record[4], record[5]
        try:
            owner = self._by_number.get(source)
            if owner is not None:
                owner.on_record(record)
            elif self._starting:
                self._unclaimed.setdefault(source, []).append(record)
            elif kind == _LOG:
                logs.hand_over(record[3])
        except Exception as error:
            # A record that cannot be handled must not hold up the others.
            self._loop.call_exception_handler({"message": "raftify: a record could not be handled", "exception": error})

    def failure(self, source: int, status: int, data: bytes) -> RaftError:
        """Returns the error for a request that has failed."""
        error = error_from_json(data or {"code": status})
        owner = self._by_number.get(source)
        return error if owner is None else owner.completed_with(error)

    def starts(self) -> None:
        """Notes that a node is being started."""
        self._starting += 1

    def attach(self, number: int, source: Source) -> None:
        """Gives the records of that number to the source from now on. Records that came before the
        number was known are handed over at once."""
        self._by_number[number] = source
        for record in self._unclaimed.pop(number, ()):
            source.on_record(record)

    def started(self) -> None:
        """Notes that the start of a node is finished. If no other start is under way, records that
        nobody has claimed are those of failed starts. Their log lines are still written."""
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
