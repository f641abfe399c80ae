"""`Releases`: what a program gives back to the cluster: locks, offices, places in a line, jobs.

Where the cluster takes longer, the program goes on, and the release does so in the background. At its end the
program waits for that: if the leader was lost at the same moment, nobody else should have to wait until a lease
has ended.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, Final, TypeVar

T = TypeVar("T")

#: The seconds for which the end of a body waits for its release.
SOON: Final = 1.0
#: The seconds for which the end of the program waits for all of them. A leader that was lost just now is replaced
#: within that time.
_LAST: Final = 3.0


class Releases:
    """The releases that are under way or about to begin, on one event loop."""

    def __init__(self) -> None:
        self._under_way: set[asyncio.Future[Any]] = set()

    def begin(self, release: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Makes a release in the background."""
        task = asyncio.get_running_loop().create_task(release)
        self._under_way.add(task)
        task.add_done_callback(self._under_way.discard)
        return task

    @contextmanager
    def coming(self) -> Iterator[None]:
        """A context in which something ends that is released then. Where several tasks were cancelled together, the
        program goes on after the first of them, and has to wait for the others."""
        ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._under_way.add(ended)
        try:
            yield
        finally:
            self._under_way.discard(ended)
            if not ended.done():
                ended.set_result(None)

    async def finish(self) -> None:
        """Waits until there are none, or for some seconds."""
        loop = asyncio.get_running_loop()
        end = loop.time() + _LAST
        while self._under_way and (left := end - loop.time()) > 0:
            await asyncio.wait([*self._under_way], timeout=left)
