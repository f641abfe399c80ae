"""An event loop with virtual time, on which several simulated processes can be paused and resumed."""

from __future__ import annotations

import asyncio
import contextvars
import selectors

#: The time that one turn of the loop takes. Without it, a busy loop would stop the clock.
TURN_S = 1e-6

_current: contextvars.ContextVar[Process | None] = contextvars.ContextVar("process", default=None)


class Process:
    """The tasks and callbacks that descend from one context. While it is paused, none of them runs."""

    def __init__(self, loop: VirtualLoop, name: str) -> None:
        self.loop, self.name = loop, name
        self.is_paused = False
        self.resumed_at = -1.0
        self.deferred: list[_Callback] = []
        self.context = contextvars.copy_context()
        self.context.run(_current.set, self)

    def spawn(self, coroutine) -> asyncio.Task:
        """Starts a task whose failure fails the run."""
        task = self.context.copy().run(self.loop.create_task, coroutine)
        task.add_done_callback(self._check, context=contextvars.Context())
        return task

    def _check(self, task: asyncio.Task) -> None:
        if not task.cancelled():
            task.result()

    def call_later(self, delay: float, callback, *args) -> asyncio.TimerHandle:
        return self.loop.call_later(delay, callback, *args, context=self.context.copy())

    def resume(self) -> None:
        deferred, self.deferred = self.deferred, []
        self.is_paused, self.resumed_at = False, self.loop.now
        for callback in deferred:
            asyncio.SelectorEventLoop.call_soon(self.loop, callback.run_deferred, context=callback.context)

    @property
    def is_awake(self) -> bool:
        """Whether the process runs, and has had some turns to catch up since its last pause."""
        return not self.is_paused and self.loop.now > self.resumed_at + 50 * TURN_S


class _Callback:
    __slots__ = ("args", "context", "function", "handle")

    def __init__(self, function, args, context) -> None:
        self.function, self.args = function, args
        self.context = contextvars.copy_context() if context is None else context

    def run(self) -> None:
        process = _current.get()
        if process is not None and process.is_paused:
            process.deferred.append(self)
        else:
            self.function(*self.args)

    def run_deferred(self) -> None:
        if not self.handle.cancelled():
            self.run()


class _Selector(selectors.SelectSelector):
    loop: VirtualLoop

    def select(self, timeout=None):
        assert timeout is not None, "deadlock: no task can run and no timer is set"
        self.loop.now += max(timeout, TURN_S)
        return []


class VirtualLoop(asyncio.SelectorEventLoop):
    """Jumps to the next timer instead of sleeping."""

    def __init__(self) -> None:
        self.now = 1000.0
        selector = _Selector()
        selector.loop = self
        super().__init__(selector)

    def time(self) -> float:
        return self.now

    def call_soon(self, function, *args, context=None):
        callback = _Callback(function, args, context)
        callback.handle = super().call_soon(callback.run, context=callback.context)
        return callback.handle

    def call_at(self, when, function, *args, context=None):
        callback = _Callback(function, args, context)
        callback.handle = super().call_at(when, callback.run, context=callback.context)
        return callback.handle

    def call_soon_threadsafe(self, function, *args, context=None):
        return self.call_soon(function, *args, context=context)

    def after_turns(self, turns: int, function, *args) -> None:
        """Calls the function that many turns from now, which lands it between two awaits of other code."""
        if turns:
            self.call_soon(self.after_turns, turns - 1, function, *args)
        else:
            function(*args)
