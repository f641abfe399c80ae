"""Gets a renewal past the other commands of its own client.

The leader logs renewals first (S39). But a session has at most 1,024 commands in flight, and the
rest wait in the client. So a renewal that is slow is also sent outside the session. It does no
harm if both copies are applied.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeVar

T = TypeVar("T")

#: The copy is sent after this fraction of the call's deadline.
_COPY_DELAY_FRACTION: Final = 1 / 4


async def send_heartbeat(send: Callable[..., Coroutine[Any, Any, T]], limit: float) -> T:
    """Returns the result of `send()`, or that of its copy if that succeeds first."""
    original = _start(send())
    copy: asyncio.Task[T] | None = None
    try:
        await asyncio.wait([original], timeout=limit * _COPY_DELAY_FRACTION)
        if not original.done():
            copy = _start(send(in_session=False))
            await asyncio.wait([original, copy], return_when=asyncio.FIRST_COMPLETED)
            if not original.done() and copy.exception() is None:
                # The original continues, because a cancelled command holds back its whole session.
                return copy.result()
        return await original
    except asyncio.CancelledError:
        original.cancel()
        raise
    finally:
        if copy is not None:
            copy.cancel()


def _start(call: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Starts a call whose failure may go unread."""
    task = asyncio.create_task(call)
    task.add_done_callback(lambda _: task.cancelled() or task.exception())
    return task
