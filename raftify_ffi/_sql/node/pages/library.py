"""Sends requests to the bundled SQLite, and converts its failures to exceptions."""

from __future__ import annotations

from typing import Any, Final

from msgspec import msgpack

from ...._apply.faults import LocalFault
from ...._errors import Closed, DirectoryInUse, DiskFull, Refused, StorageError, WrongDirectory
from ...._ffi.library import ffi, lib
from ...errors import ROLLED_BACK, sql_error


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
_encode: Final = msgpack.Encoder().encode
_decode: Final = msgpack.Decoder().decode


def call(*request: object, callback: Any = ffi.NULL) -> Any:
    """Runs a request without the GIL, and returns its result."""
    data, reply = _encode(request), ffi.new("raftify_sql_bytes *")
    try:
        failed = lib.raftify_sql_call(data, len(data), callback, reply)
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
        return sql_error(f"{ROLLED_BACK} the leader changed; run it again from the start", data=data)
    if kind in _ERRORS:
        return _ERRORS[kind](message)
    return Refused(message, code=kind, data=data or None, committed=False)
