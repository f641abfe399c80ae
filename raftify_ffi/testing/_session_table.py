"""Tracks the client sessions in a log. A command that a client has retried may appear in the log twice, but is applied
only once.

The rules match `engine/core/src/apply/sessions.rs`. The initial table comes from the snapshot
(docs/internals/disk-format.md).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

#: The maximum number of open sessions, which is the default of `max_sessions`.
_MAX_SESSIONS: Final = 4096
#: The maximum number of applied commands that are remembered across all sessions.
_MAX_KEPT_COMMANDS: Final = 256 << 10
#: How far a session's sequence numbers may run ahead of its first open command.
_WINDOW_COMMANDS: Final = 1024
_64_BITS: Final = (1 << 64) - 1


class _Session:
    __slots__ = ("done", "first_open")

    def __init__(self, first_open: int = 0, done: set[int] | None = None) -> None:
        self.first_open = first_open
        self.done = set() if done is None else done


class SessionTable:
    def __init__(self, table: bytes) -> None:
        """`table` is the session table of a snapshot, or empty."""
        #: The sessions by number, with the most recently used last.
        self._open: dict[int, _Session] = {}
        found = []
        for tag, record in fields_of(table):
            if tag == 1:
                fields = list(fields_of(record))
                one = dict(fields)
                done = {dict(fields_of(value)).get(1, 0) for tag, value in fields if tag == 4}
                found.append((one.get(3, 0), one.get(1, 0), _Session(one.get(2, 0), done)))
        for _, number, session in sorted(found, key=lambda one: one[0]):
            self._open[number] = session
        self._commands = sum(len(session.done) for session in self._open.values())

    def applies(self, entry: Mapping[str, Any]) -> bool:
        """Processes the next log entry, in the format of `inspect`. Returns whether it is a command to apply."""
        kind = entry["kind"]
        if kind == "open_session":
            start = int(entry["proposer"]["start"], 16)
            number = start ^ (entry["index"] * 0x9E37_79B9_7F4A_7C15 & _64_BITS)
            self._forget(number)
            self._open[number] = _Session()
            self._bound()
        elif kind == "close_session":
            self._forget(int.from_bytes(bytes.fromhex(entry["data"]), "little"))
        elif kind == "rejection" and (place := entry["session"]) is not None:
            # It uses up the command's number, so a later copy is skipped.
            self._is_new(int(place["number"], 16), place["sequence"], place["first_open"])
        elif kind == "command":
            place = entry["session"]
            return place is None or self._is_new(int(place["number"], 16), place["sequence"], place["first_open"])
        return False

    def _is_new(self, number: int, sequence: int, first_open: int) -> bool:
        session = self._open.pop(number, None)
        if session is None:
            return False
        self._open[number] = session
        if first_open > session.first_open:
            session.first_open = first_open
            ended = {one for one in session.done if one < first_open}
            session.done -= ended
            self._commands -= len(ended)
        if not 0 <= sequence - session.first_open < _WINDOW_COMMANDS or sequence in session.done:
            return False
        session.done.add(sequence)
        self._commands += 1
        self._bound()
        return True

    def _forget(self, number: int) -> None:
        if (session := self._open.pop(number, None)) is not None:
            self._commands -= len(session.done)

    def _bound(self) -> None:
        while len(self._open) > _MAX_SESSIONS or self._commands > _MAX_KEPT_COMMANDS:
            self._forget(next(iter(self._open)))


def fields_of(message: bytes) -> Iterator[tuple[int, Any]]:
    """Yields the fields of a protobuf message: varints as numbers, and the bytes of all others."""
    at = 0

    def number() -> int:
        nonlocal at
        value = shift = 0
        while True:
            byte = message[at]
            at += 1
            value |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                return value

    while at < len(message):
        key = number()
        if key & 7 == 0:
            yield key >> 3, number()
        else:
            size = 8 if key & 7 == 1 else number()
            yield key >> 3, message[at : at + size]
            at += size
