"""An eager step of a task: work that is begun at once, while the task waits, and not in the task's
next turn.

An eager task of asyncio (Python 3.12) would be a new task for each piece of work, and the work would
see another `asyncio.current_task()` each time.

If the work does not suspend, it ends there. Otherwise the task finishes it. In either case the work
sees the context variables of the task, and the task as the current one.

             run()                          it suspends            rest()
    nothing ───────▶ going on, not in the task ────────▶ half way ───────▶ in the task
       ▲                        │ ended
       └────────────────────────┘
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Coroutine, Generator
from contextvars import Context, copy_context
from typing import Any, Final

# These are the functions that asyncio documents for libraries with tasks of their own
# ("Extending").
_enter_task: Final[Callable[[asyncio.AbstractEventLoop, asyncio.Task[Any]], None]] = asyncio.tasks._enter_task
_leave_task: Final[Callable[[asyncio.AbstractEventLoop, asyncio.Task[Any]], None]] = asyncio.tasks._leave_task


class _Rest:
    """The rest of a coroutine that suspended outside of its task. The task awaits it, as if it had
    awaited the coroutine from the start."""

    __slots__ = ("_coroutine", "_error", "_waits_for")

    def __init__(self, coroutine: Coroutine[Any, Any, None], waits_for: Any, error: BaseException | None) -> None:
        self._coroutine = coroutine
        self._waits_for = waits_for
        #: The exception that was thrown into the task while it did not know of this coroutine yet.
        self._error = error

    def __await__(self) -> Generator[Any, Any, None]:
        coroutine, waits_for, error = self._coroutine, self._waits_for, self._error
        if isinstance(error, asyncio.CancelledError) and asyncio.isfuture(waits_for) and waits_for.cancel(*error.args):
            # Here too, as in a task, the future is cancelled first, and its `CancelledError` comes
            # back.
            error = None
        # A bare yield (None) asks for a turn of the event loop, and that turn has passed.
        while error is not None or waits_for is not None:
            if error is not None:
                thrown, error = error, None
                try:
                    waits_for = coroutine.throw(thrown)
                except StopIteration:
                    return
                finally:
                    del thrown
            try:
                yield waits_for
                break
            except BaseException as raised:
                error = raised
        yield from coroutine.__await__()


class EagerStep:
    """The eager steps of one task, one at a time."""

    __slots__ = ("_context", "_half_way", "_task", "_waits_for", "going_on")

    def __init__(self) -> None:
        #: The context variables of the task.
        self._context: Context = copy_context()
        self._task: asyncio.Task[None] | None = None
        self._half_way: Coroutine[Any, Any, None] | None = None
        #: The value that the coroutine yielded when it suspended: a future, or None for a turn of
        #: the event loop.
        self._waits_for: Any = None
        #: Whether the work runs that `run` has begun. The task itself does not run then.
        self.going_on = False

    def start(self, body: Coroutine[Any, Any, None]) -> tuple[asyncio.Task[None], bool]:
        """Starts the task for `body`. Returns it, and whether its work can be done ahead of its
        turn.

        That is impossible where the work cannot share the context of the task: on Python 3.10, and
        where the program has set a task factory, which need not know of contexts.
        """
        loop = asyncio.get_running_loop()
        if sys.version_info < (3, 11) or loop.get_task_factory() is not None:
            return loop.create_task(body), False
        self._task = loop.create_task(body, context=self._context)
        return self._task, True

    def run(self, work: Callable[[Any], Coroutine[Any, Any, None]], argument: Any) -> bool:
        """Begins `work(argument)`, and returns True if it has ended without suspending.

        Returns False if the task is needed. Either the work has suspended half way, see `rest`, or
        it was not begun, because another task runs. Raises what the work raises. Call this only
        while the task waits for something else than this work.
        """
        task = self._task
        assert task is not None
        loop = task.get_loop()
        try:
            _enter_task(loop, task)
        except RuntimeError:
            return False
        self.going_on = True
        coroutine = work(argument)
        try:
            self._waits_for = self._context.run(coroutine.send, None)
        except StopIteration:
            return True
        finally:
            _leave_task(loop, task)
            self.going_on = False
        self._half_way = coroutine
        return False

    @property
    def half_way(self) -> bool:
        return self._half_way is not None

    async def rest(self, error: BaseException | None = None) -> None:
        """Finishes the work that is half way. Awaited by the task. `error` is an exception that was
        thrown into the task while it waited; it is thrown into the work at the place where that
        waits."""
        work, self._half_way = self._half_way, None
        waits_for, self._waits_for = self._waits_for, None
        if work is not None:
            await _Rest(work, waits_for, error)
