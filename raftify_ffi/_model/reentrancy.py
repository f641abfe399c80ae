"""The guard against a deadlock: methods of the store, and the tasks that they start, may not wait
for the library, because the library waits for them.

The applier sets a context variable in its task. Every call that waits asks `refuse_inside_store`
first.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final

from .._errors import RaftError

_inside_store: ContextVar[bool] = ContextVar("raftify_ffi_inside_store", default=False)


def enter_store() -> None:
    """Marks the current context, that of the applier's task, as inside the store."""
    _inside_store.set(True)


async def as_store(method: Callable[[], Any]) -> Any:
    """Calls a method of the store, plain or async, as inside the store, and returns its result."""
    entered = _inside_store.set(True)
    try:
        answer = method()
        return await answer if hasattr(answer, "__await__") else answer
    finally:
        try:
            _inside_store.reset(entered)
        except ValueError:
            pass  # the coroutine was collected in another context, after its event loop was gone


#: Returns whether the caller is a method of the store, or a task that such a method started.
inside_store: Final = _inside_store.get


def refuse_inside_store(what: str) -> None:
    """Raises `RaftError` at once if the caller is inside the store, where waiting would be a
    deadlock."""
    if _inside_store.get():
        raise RaftError(
            f"{what} was called inside the store's own apply, snapshot, restore or applied_index (or a task they started): it would wait for "
            "the very method that calls it; do it from outside, for instance from a task started before run()"
        )
