"""The binding of the bundled SQLite: sends it requests, receives its callbacks, and converts its failures to exceptions."""

import threading
from collections.abc import Callable
from typing import Any, Final

from msgspec import msgpack

from ...._apply.faults import LocalFault
from ...._errors import Closed, DirectoryInUse, DiskFull, Refused, StorageError, WrongDirectory
from ...._ffi.library import ffi, lib
from ...errors import Rollback, rollback_message, sql_error


class NeedsThread(Exception):
    """A call with `quick=True` gave up without any effect. Repeat it on a thread."""


class Stopped(Exception):
    """A limit or `interrupt()` has stopped a call. A write's transaction has been rolled back.

    Attributes:
        reason: `interrupt`, `deadline`, `write_timeout`, `quota`, or the setting that limits its memory or bytes.
        statement: The position of the statement in its command, if one was running.
    """

    def __init__(self, reason: str, statement: int | None) -> None:
        super().__init__(reason)
        self.reason = reason
        self.statement = statement


class Damaged(LocalFault):
    """The pages of a file, an entry or a snapshot do not match their checksum."""


#: The failures that reject a write. Any other stops the node.
WRITE_FAILURES: Final = (Refused, Stopped, StorageError)
_ERRORS: Final[dict[str, type[Exception]]] = {
    "closed": Closed,
    "damaged": Damaged,
    "disk_full": DiskFull,
    "foreign": WrongDirectory,
    "in_use": DirectoryInUse,
    "internal": LocalFault,
    "malformed": LocalFault,
    "needs_thread": NeedsThread,
    "storage": StorageError,
}
#: The pool may count a larger reply until it has been delivered.
_LARGE_REPLY_BYTES: Final = 256 << 10
_encode: Final = msgpack.Encoder().encode
_decode: Final = msgpack.Decoder().decode


class Callback:
    """Lets the library call `handler` during a request. It needs executable memory, which some systems deny."""

    def __init__(self, handler: Callable[..., object]) -> None:
        self._handler = handler
        #: Keeps each thread's last reply alive while the library reads it.
        self._replies = threading.local()
        self.raw = ffi.callback("raftify_sql_callback", self._answer)

    def _answer(self, request: Any, size: int, reply: Any) -> None:
        try:
            data = msgpack.encode((True, self._handler(*msgpack.decode(ffi.buffer(request, size)))))
        except BaseException as error:  # nothing can unwind through SQLite
            data = msgpack.encode((False, f"{type(error).__name__}: {error}".encode(errors="replace").decode()))
        self._replies.last = reply.data = ffi.from_buffer(data)
        reply.len = len(data)


def call(*request: object, callback: Callback | None = None, on_large_reply: Callable[[], None] | None = None) -> Any:
    """Runs a request without the GIL, and returns its result."""
    data = _encode(request)
    reply = ffi.new("raftify_sql_bytes *")
    try:
        failed = lib.raftify_sql_call(data, len(data), ffi.NULL if callback is None else callback.raw, reply)
        if reply.len > _LARGE_REPLY_BYTES and on_large_reply is not None:
            on_large_reply()
        result = _decode(ffi.buffer(reply.data, reply.len))
    finally:
        lib.raftify_sql_free(reply)
    if failed:
        raise _error(*result)
    return result


def _error(kind: str, message: str, data: dict[str, Any]) -> Exception:
    if kind == "stopped":
        return Stopped(message, data.get("statement"))
    if kind == "discarded":
        return sql_error(rollback_message(Rollback.LEADER_CHANGED), data=data)
    if kind in _ERRORS:
        return _ERRORS[kind](message)
    return Refused(message, code=kind, data=data or None, committed=False)
