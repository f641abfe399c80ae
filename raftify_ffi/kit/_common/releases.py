"""Tracks pending releases of locks, leadership, wait queue positions and jobs.

If the cluster is slow, the application carries on and the release continues in the background. On shutdown, the
application waits for pending releases, so that other clients need not wait for a lease to expire just because the
leader was lost at that moment.
"""

import asyncio
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, Final

from ..._model.background import spawn

#: How many seconds the end of a block waits for its release.
RELEASE_WAIT_S: Final = 1.0
#: How many seconds shutdown waits for all releases. This is long enough to replace a leader that was just lost.
_SHUTDOWN_WAIT_S: Final = 3.0


class Releases:
    """The releases that are in flight or about to start."""

    def __init__(self) -> None:
        self._under_way: set[asyncio.Future[Any]] = set()

    def begin[T](self, release: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Starts a release in the background."""
        return spawn("a release", release, self._under_way)

    @contextmanager
    def coming(self) -> Iterator[None]:
        """Makes `finish` wait for a block that will lead to a release. When several tasks are cancelled together, the
        application may resume after the first one ends, and must still wait for the others."""
        ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._under_way.add(ended)
        try:
            yield
        finally:
            self._under_way.discard(ended)
            if not ended.done():
                ended.set_result(None)

    async def finish(self) -> None:
        """Waits for this event loop's pending releases, for at most `_SHUTDOWN_WAIT_S` seconds."""
        loop = asyncio.get_running_loop()
        end = loop.time() + _SHUTDOWN_WAIT_S
        while (left := end - loop.time()) > 0:
            if not (pending := [one for one in [*self._under_way] if one.get_loop() is loop]):
                break
            await asyncio.wait(pending, timeout=left)
