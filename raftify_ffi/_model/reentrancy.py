"""A deadlock guard. Store methods, and the tasks that they start, must not wait for the engine, because the engine is
waiting for them.

The applier sets a context variable in its task. Every call that waits checks it first with `refuse_inside_store`.
"""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final

from .._errors import RaftError

_inside_store: ContextVar[bool] = ContextVar("raftify_ffi_inside_store", default=False)


def enter_store() -> None:
    """Marks the current context, that of the applier's task, as inside the store."""
    _inside_store.set(True)


async def as_store(method: Callable[[], Any]) -> Any:
    """Calls a sync or async store method with the guard set, and returns its result."""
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
    """Raises `RaftError` if the caller is inside the store, where waiting would deadlock."""
    if _inside_store.get():
        raise RaftError(
            f"{what} would deadlock inside the store's apply, snapshot, restore or applied_index, or in a task that "
            "they started; call it from outside the store, for example from a task started before run()"
        )
