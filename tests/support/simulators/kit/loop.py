"""An event loop with virtual time, on which several simulated processes can be paused and resumed."""

import asyncio
import contextvars
import heapq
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
        self.deferred: list[asyncio.Handle] = []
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
        self.loop._ready.extend(deferred)

    @property
    def is_awake(self) -> bool:
        """Whether the process runs, and has had some turns to catch up since its last pause."""
        return not self.is_paused and self.loop.now > self.resumed_at + 50 * TURN_S


class _Pausable:
    """A handle whose callback is put off while its process is paused."""

    __slots__ = ()

    def _run(self) -> None:
        process = self._context.get(_current)
        if process is not None and process.is_paused:
            process.deferred.append(self)
        else:
            asyncio.Handle._run(self)


class _Handle(_Pausable, asyncio.Handle):
    __slots__ = ()


class _TimerHandle(_Pausable, asyncio.TimerHandle):
    __slots__ = ()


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
        self._ready.append(handle := _Handle(function, args, self, context))
        return handle

    def call_at(self, when, function, *args, context=None):
        heapq.heappush(self._scheduled, handle := _TimerHandle(when, function, args, self, context))
        handle._scheduled = True
        return handle

    def call_soon_threadsafe(self, function, *args, context=None):
        return self.call_soon(function, *args, context=context)

    async def cancel_everything(self) -> None:
        """Ends all other tasks and drops the timers, so that none of them starts a task while the loop stops."""
        while (tasks := asyncio.all_tasks() - {asyncio.current_task()}) or self._ready:
            for task in tasks:
                task.cancel()
            await asyncio.sleep(0)
        self._scheduled.clear()

    def after_turns(self, turns: int, function, *args) -> None:
        """Calls the function that many turns from now, which lands it between two awaits of other code."""
        if turns:
            self.call_soon(self.after_turns, turns - 1, function, *args)
        else:
            function(*args)
