"""A pointer into the library. Several threads may use it, and it is freed once, when no thread is
inside a call with it."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, Final

from .._errors import Closed, Forked, RaftError
from .library import ffi, take_error

_ERROR_SLOT: Final = ffi.typeof("raftify_error **")


class Pointer:
    """A pointer into the library, with three ways to use it.

    - `call` is for functions that return at once.
    - `with pointer as raw:` is for functions that may take some time, or have no error slot.
    - `retire(free)` waits for those that are inside such a block, and then frees the pointer.

    The thread that holds the lock may take it again, because the handler of a signal may ask for a
    status in the middle of a call.
    """

    __slots__ = ("_free_error", "_inside", "_lock", "_raw", "_state", "number")

    def __init__(self, raw: Any, number: int, name: str) -> None:
        self._raw = raw
        self._inside = 0
        #: The lock of the condition `_state`. It is taken directly where every call passes.
        self._lock = threading.RLock()
        self._state = threading.Condition(self._lock)
        self._free_error: RaftError = Closed(f"{name} is closed")
        #: The number that the records of the queue have for this object.
        self.number = number

    def _gone(self) -> RaftError:
        return type(self._free_error)(self._free_error.message, committed=False)

    def call(self, function: Any, *arguments: Any) -> None:
        """Calls `function(raw, *arguments, error)` and raises the error that it reports. The
        function must not block, because no other thread can use the pointer meanwhile."""
        slot = ffi.new(_ERROR_SLOT)
        with self._lock:
            raw = self._raw
            if raw is None:
                raise self._gone()
            status = function(raw, *arguments, slot)
        if status != 0:
            raise take_error(status, slot[0])

    def __enter__(self) -> Any:
        with self._lock:
            if self._raw is None:
                raise self._gone()
            self._inside += 1
            return self._raw

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._inside -= 1
            if self._inside == 0 and self._raw is None:
                self._state.notify_all()

    def retire(self, free: Callable[[Any], None], timeout: float | None = None) -> bool:
        """Frees the pointer once no thread is inside a call with it. Later calls raise `Closed`. A
        second `retire` does nothing.

        Returns False if a thread was still inside at the end of the timeout. The object is leaked
        then, because it must not be freed under that thread.
        """
        with self._state:
            raw, self._raw = self._raw, None
            if raw is None:
                return True
            if not self._state.wait_for(lambda: self._inside == 0, timeout):
                return False
        free(raw)
        return True

    def abandon_in_child(self) -> None:
        """Gives up the pointer in a forked child. Locks may be held by threads that do not exist
        there, so none is taken and nothing is freed."""
        self._lock = threading.RLock()
        self._state = threading.Condition(self._lock)
        self._raw = None
        self._free_error = Forked("this handle belongs to the parent process; build a new node or client in the child")
