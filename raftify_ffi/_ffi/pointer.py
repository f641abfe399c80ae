"""A thread-safe wrapper for a native pointer. It is freed exactly once, when no call is using it."""

from _thread import RLock
from collections.abc import Callable
from typing import Any, Final

from .._errors import Closed, Forked, RaftError
from .._util.monkey_patching import HeldLock, held_lock
from .gil import ADDRESS
from .library import ffi, take_error

_ERROR_SLOT: Final = ffi.typeof("raftify_error **")


class Pointer:
    """The base of `NativeNode` and `NativeClient`. Their methods reach the library in two ways:

    - `_call` is for functions that return immediately, and `_call_keeping_gil` for the frequent ones among them.
    - `with self as raw:` is for functions that may block, or that have no error slot.

    `free` waits for all such blocks and calls to end. Later ones raise `Closed`.

    The lock is reentrant, because a signal handler may request the status in the middle of a call.
    """

    __slots__ = ("_address", "_destructor", "_free_error", "_inside", "_lock", "_raw", "_unused", "explain", "number")

    def __init__(self, raw: Any, destructor: Callable[[Any], None], number: int, name: str) -> None:
        self._raw = raw
        self._address = int(ffi.cast(ADDRESS, raw))
        self._destructor = destructor
        self._inside = 0
        self._lock = RLock()
        #: What `free` waits for while a `with` block is in progress.
        self._unused: HeldLock | None = None
        self._free_error: RaftError = Closed(f"{name} is closed")
        #: The source number that identifies this object in queue records.
        self.number = number
        #: Lets the owner add what it knows to the error of a call.
        self.explain: Callable[[RaftError], RaftError] = lambda error: error

    def _gone(self) -> RaftError:
        return self.explain(type(self._free_error)(self._free_error.message, committed=False))

    def _call(self, function: Any, *arguments: Any) -> None:
        """Calls `function(raw, *arguments, error)` and raises any error it reports.

        The function must not block, because other threads cannot use the pointer until it returns.
        """
        slot = ffi.new(_ERROR_SLOT)
        with self._lock:
            raw = self._raw
            if raw is None:
                raise self._gone()
            status = function(raw, *arguments, slot)
        if status != 0:
            raise self.explain(take_error(status, slot[0]))

    def _call_keeping_gil(self, function: Callable[..., int], *arguments: int | bytes) -> None:
        """Like `_call`, for a function from `keeping_gil`."""
        slot = ffi.new(_ERROR_SLOT)
        with self._lock:
            if self._raw is None:
                raise self._gone()
            status = function(self._address, *arguments, int(ffi.cast(ADDRESS, slot)))
        if status != 0:
            raise self.explain(take_error(status, slot[0]))

    def __enter__(self) -> Any:
        with self._lock:
            if self._raw is None:
                raise self._gone()
            self._inside += 1
            return self._raw

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._inside -= 1
            if self._inside == 0 and self._unused is not None:
                self._unused.release()

    def free(self, timeout: float | None = None) -> bool:
        """Frees the pointer once no call is using it. Later calls raise `Closed`. Idempotent.

        Returns False if a call is still in progress after the timeout. The object is then leaked, because freeing it
        while in use is unsafe.
        """
        unused = held_lock()
        with self._lock:
            raw, self._raw = self._raw, None
            if raw is None:
                return True
            if is_in_use := self._inside > 0:
                self._unused = unused
        if is_in_use and not unused.acquire(timeout=-1 if timeout is None else timeout):
            return False
        self._destructor(raw)
        return True

    def abandon_in_child(self) -> None:
        """Discards the pointer in a forked child.

        Acquires no lock and frees nothing, because locks may be held by threads that do not exist in the child.
        """
        self._lock = RLock()
        self._raw = None
        self._free_error = Forked("this handle belongs to the parent process; build a new node or client in the child")
