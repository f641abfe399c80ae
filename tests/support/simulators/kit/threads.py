"""Runs code that uses the blocking handles. Its thread and the event loop take turns, so the run stays deterministic."""

import asyncio
import threading
from collections.abc import Callable
from queue import SimpleQueue

from raftify_ffi import kit

from .world import Client


class _Runner:
    """Takes the place of the kit's `Runner`, which would start an event loop of its own."""

    def __init__(self, shared: kit.Shared) -> None:
        self.checker = shared
        self.requests: SimpleQueue = SimpleQueue()
        self.replies: SimpleQueue = SimpleQueue()

    def run(self, what: str, work, *, must_finish: bool = False):
        self.requests.put((lambda shared: asyncio.shield(work(shared))) if must_finish else work)
        result, error = self.replies.get()
        if error is not None:
            raise error
        return result


async def in_thread(client: Client, program: Callable[..., object]) -> None:
    """Calls `program(shared, wait)`, where `wait` runs a coroutine function. A cancellation becomes a Ctrl-C."""
    runner, shared = _Runner(client.shared), object.__new__(kit.BlockingShared)
    shared._runner = runner

    def main() -> None:
        try:
            program(shared, lambda function: runner.run("wait", lambda _: function()))
        except BaseException as error:
            runner.requests.put(error)
        else:
            runner.requests.put(None)

    threading.Thread(target=main, daemon=True).start()
    was_cancelled = False
    while callable(request := runner.requests.get()):
        try:
            runner.replies.put((await request(client.shared), None))
        except asyncio.CancelledError:
            was_cancelled = True
            runner.replies.put((None, KeyboardInterrupt()))
        except Exception as error:
            runner.replies.put((None, error))
    if request is not None and not isinstance(request, KeyboardInterrupt):
        raise request
    if was_cancelled:
        raise asyncio.CancelledError
