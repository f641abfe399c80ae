"""Gets a renewal past the other commands of its own client.

The leader logs renewals first (S39). But a session has at most 1,024 commands in flight, and the
rest wait in the client. So a renewal that is slow is also sent outside the session. It does no
harm if both copies are applied.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final

from ..._errors import RaftError, with_unknown_outcome

#: The copy is sent after this fraction of the call's deadline.
_COPY_DELAY_FRACTION: Final = 1 / 4


async def send_heartbeat[T](
    send: Callable[..., Coroutine[Any, Any, T]], limit: float, overtaken: list[asyncio.Task[Any]] | None = None
) -> T:
    """Returns the result of `send()`, or that of its copy if that succeeds first. The original is then appended to
    `overtaken`."""
    deadline = asyncio.get_running_loop().time() + limit
    original = _start(send())
    copy: asyncio.Task[T] | None = None
    try:
        await asyncio.wait([original], timeout=limit * _COPY_DELAY_FRACTION)
        if original.done():
            return await original

        copy = _start(send(in_session=False))
        await asyncio.wait([original, copy], return_when=asyncio.FIRST_COMPLETED)
        if not original.done() and copy.exception() is None:
            # The original continues, because a cancelled command holds back its whole session.
            if overtaken is not None:
                overtaken.append(original)
            return copy.result()
        return await _outcome_of_both(original, copy, deadline)
    except asyncio.CancelledError:
        original.cancel()
        raise
    finally:
        if copy is not None:
            copy.cancel()


async def _outcome_of_both[T](original: asyncio.Task[T], copy: asyncio.Task[T], deadline: float) -> T:
    """Returns the original's outcome. If that is a rejection, the copy can still succeed or leave it unknown."""
    try:
        return await original
    except RaftError as error:
        if error.committed is not False:
            raise

        await asyncio.wait([copy], timeout=deadline - asyncio.get_running_loop().time())
        if copy.done() and copy.exception() is None:
            return copy.result()
        if copy.done() and getattr(copy.exception(), "committed", None) is False:
            raise
        raise with_unknown_outcome(error, f"{error}; a copy of the renewal may still be applied") from None


def _start[T](call: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Starts a call whose failure may go unread."""
    task = asyncio.create_task(call)
    task.add_done_callback(lambda _: task.cancelled() or task.exception())
    return task
