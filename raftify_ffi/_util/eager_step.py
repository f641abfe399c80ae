"""Runs work eagerly on behalf of a waiting task, instead of in the task's next event loop iteration.

asyncio's eager tasks (Python 3.12) are not a substitute: each piece of work would be a new task, and see a different
`asyncio.current_task()`.

Work that does not suspend completes immediately. Otherwise the task finishes it. Either way, the work sees the task's
context variables, and sees the task as the current task.

          run()                         it suspends              rest()
    idle ───────▶ running outside the task ────────▶ suspended ───────▶ running in the task
     ▲                        │ finished
     └────────────────────────┘
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Coroutine, Generator
from contextvars import Context, copy_context
from typing import Any, Final

# asyncio documents these functions for third-party task implementations (see "Extending" in its manual).
_enter_task: Final[Callable[[asyncio.AbstractEventLoop, asyncio.Task[Any]], None]] = asyncio.tasks._enter_task
_leave_task: Final[Callable[[asyncio.AbstractEventLoop, asyncio.Task[Any]], None]] = asyncio.tasks._leave_task


class _Rest:
    """The remainder of a coroutine that suspended outside its task. The task awaits it as if it had awaited the
    coroutine from the start.
    """

    __slots__ = ("_coroutine", "_error", "_waits_for")

    def __init__(self, coroutine: Coroutine[Any, Any, None], waits_for: Any, error: BaseException | None) -> None:
        self._coroutine = coroutine
        self._waits_for = waits_for
        #: An exception thrown into the task before it took over this coroutine.
        self._error = error

    def __await__(self) -> Generator[Any, Any, None]:
        coroutine, waits_for, error = self._coroutine, self._waits_for, self._error
        if isinstance(error, asyncio.CancelledError) and asyncio.isfuture(waits_for) and waits_for.cancel(*error.args):
            # As a task would, cancel the awaited future first, and let its `CancelledError` come back.
            error = None
        # A bare yield (None) asks for one event loop iteration, which has already passed.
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
    """Runs the eager steps of one task, one at a time."""

    __slots__ = ("_context", "_half_way", "_task", "_waits_for", "going_on")

    def __init__(self) -> None:
        #: The context variables of the task.
        self._context: Context = copy_context()
        self._task: asyncio.Task[None] | None = None
        self._half_way: Coroutine[Any, Any, None] | None = None
        #: What the coroutine yielded when it suspended: a future, or None to skip one loop iteration.
        self._waits_for: Any = None
        #: Whether `run` is currently executing work. The task itself is not running at that point.
        self.going_on = False

    def start(self, body: Coroutine[Any, Any, None]) -> tuple[asyncio.Task[None], bool]:
        """Starts a task for `body`. Returns the task, and whether eager steps are possible.

        They are not if the work cannot share the task's context: on Python 3.10, or if the application has set a task
        factory, which may not support contexts.
        """
        loop = asyncio.get_running_loop()
        if sys.version_info < (3, 11) or loop.get_task_factory() is not None:
            return loop.create_task(body), False
        self._task = loop.create_task(body, context=self._context)
        return self._task, True

    def run(self, work: Callable[[Any], Coroutine[Any, Any, None]], argument: Any) -> bool:
        """Starts `work(argument)`, and returns True if it finished without suspending.

        Returns False if the task must take over: either the work suspended (see `rest`), or it was not started because
        another task is running. Exceptions from the work propagate. Call this only while the task is waiting for
        something other than this work.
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
        """Finishes the suspended work. Awaited by the task.

        `error` is an exception that was thrown into the task while it waited. It is thrown into the work at its
        suspension point.
        """
        work, self._half_way = self._half_way, None
        waits_for, self._waits_for = self._waits_for, None
        if work is not None:
            await _Rest(work, waits_for, error)
