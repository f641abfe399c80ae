"""`NativeClient`: the C functions of a client, with types."""

import json
import os
from array import array
from collections.abc import Callable, Sequence
from typing import Any, Concatenate, Final

from .config import NativeConfig
from .event_queue import Answer, Queue
from .gil import ADDRESS, keeping_gil
from .library import call, ffi, lib
from .members import MemberChange, change_table
from .pointer import Pointer
from .runtime import NativeRuntime

#: A method of `NativeClient` that takes a token, a timeout in milliseconds, and then the parameters `P`.
type ClientRequest[**P] = Callable[Concatenate[NativeClient, int, int, P], None]

_MAX_MS: Final = 1 << 62

# Every command or query passes through some of these.
_propose: Final = keeping_gil(lib.raftify_client_propose)
_propose_in_session: Final = keeping_gil(lib.raftify_client_propose_in_session)
_propose_row: Final = keeping_gil(lib.raftify_client_propose_row)
_propose_each_row: Final = keeping_gil(lib.raftify_client_propose_each_row)
_propose_in_session_row: Final = keeping_gil(lib.raftify_client_propose_in_session_row)
_query: Final = keeping_gil(lib.raftify_client_query)
_query_row: Final = keeping_gil(lib.raftify_client_query_row)
_query_stale: Final = keeping_gil(lib.raftify_client_query_stale)


class NativeClient(Pointer):
    """A `raftify_client`. Its methods are thread-safe, and only `free` blocks.

    A method that takes a `token` submits a request. Unless it raises, the queue later has one completion with that
    token.
    """

    __slots__ = ()

    @classmethod
    def create(cls, runtime: NativeRuntime, queue: Queue, config: NativeConfig, addrs: Sequence[str]) -> NativeClient:
        """Returns a client that connects on demand."""
        text = ",".join(addrs).encode()
        out = ffi.new("raftify_client **")
        call(lib.raftify_client_new_with, runtime.raw, queue.raw, config.raw, text, len(text), out)
        return cls(out[0], lib.raftify_client_free, lib.raftify_client_number(out[0]), "the client")

    # ---- proposals ---------------------------------------------------------------------------------------------------

    def propose(self, token: int, timeout_ms: int, command: bytes, in_session: bool) -> None:
        function = _propose_in_session if in_session else _propose
        self._call_keeping_gil(function, token, command, len(command), timeout_ms)

    def propose_row(self, first_token: int, timeout_ms: int, data: bytes, sizes: array[int], in_session: bool) -> None:
        """Proposes concatenated commands, all or none, with consecutive tokens. `sizes` has the type code `Q`."""
        function = _propose_in_session_row if in_session else _propose_each_row
        self._call_keeping_gil(function, first_token, data, len(data), *sizes.buffer_info(), timeout_ms)

    def propose_group(self, first_token: int, timeout_ms: int, data: bytes, sizes: array[int]) -> None:
        """Like `propose_row`, for commands that the leader must admit together."""
        self._call_keeping_gil(_propose_row, first_token, data, len(data), *sizes.buffer_info(), timeout_ms)

    def withdraw(self, tokens: list[int]) -> None:
        """Stops retrying or watching for these requests."""
        for token in tokens:
            self._call(lib.raftify_client_withdraw, token)

    def repeat(self, command: bytes, delay: float, interval: float, duration: float) -> NativeRepeat:
        """Starts to repeat an idempotent command on the library's thread. The times are in seconds."""
        times_ms = [int(min(seconds * 1000, _MAX_MS)) for seconds in (delay, interval, duration)]
        out = ffi.new("raftify_repeat **")
        self._call(lib.raftify_repeat_new, command, len(command), *times_ms, out)
        return NativeRepeat(out[0])

    # ---- other requests ----------------------------------------------------------------------------------------------

    def status(self, token: int, timeout_ms: int) -> None:
        self._call(lib.raftify_client_status, token, timeout_ms)

    def member_status(self, token: int, timeout_ms: int) -> None:
        self._call(lib.raftify_client_member_status, token, timeout_ms)

    def known_addrs(self) -> tuple[str, ...]:
        text = ffi.new("char **")
        self._call(lib.raftify_client_known_addrs, text, ffi.NULL)
        try:
            return tuple(json.loads(ffi.string(text[0])))
        finally:
            lib.raftify_string_free(text[0])

    def query_stale(self, token: int, timeout_ms: int, query: bytes) -> None:
        """Completes with an `Answer` that may be out of date."""
        self._call_keeping_gil(_query_stale, token, query, len(query), timeout_ms)

    def query(self, token: int, timeout_ms: int, query: bytes, known: Answer | None) -> None:
        """Completes with an `Answer`. With `known`, it waits for a different one."""
        if known is None:
            self._call_keeping_gil(_query, token, query, len(query), 0, 0, timeout_ms)
            return
        digest = ffi.new("uint64_t *", known.digest)
        seen = int(ffi.cast(ADDRESS, digest))
        self._call_keeping_gil(_query, token, query, len(query), known.index, seen, timeout_ms)

    def query_row(self, first_token: int, timeout_ms: int, data: bytes, sizes: array[int], is_stale: bool) -> None:
        """Submits concatenated queries, like `propose_row`. Each completes with an `Answer`."""
        self._call_keeping_gil(_query_row, first_token, data, len(data), *sizes.buffer_info(), is_stale, timeout_ms)

    def transfer_leader(self, token: int, timeout_ms: int, node_id: int | None) -> None:
        self._call(lib.raftify_client_transfer_leader, token, node_id or 0, timeout_ms)

    def change_members(self, token: int, timeout_ms: int, changes: Sequence[MemberChange]) -> None:
        with change_table(changes) as table:
            self._call(lib.raftify_client_change_members, token, table, len(table), timeout_ms)

    def set_machine_version(self, token: int, timeout_ms: int, version: int) -> None:
        self._call(lib.raftify_client_set_machine_version, token, version, timeout_ms)

    def force_machine_version(self, token: int, timeout_ms: int, version: int) -> None:
        self._call(lib.raftify_client_force_machine_version, token, version, timeout_ms)

    def set_state_quota(self, token: int, timeout_ms: int, quota: int) -> None:
        self._call(lib.raftify_client_set_state_quota, token, quota, timeout_ms)

    def snapshot(self, token: int, timeout_ms: int) -> None:
        self._call(lib.raftify_client_snapshot, token, timeout_ms)

    def verify(self, token: int, timeout_ms: int) -> None:
        self._call(lib.raftify_client_verify, token, timeout_ms)

    def repair(self, token: int, timeout_ms: int, source: int) -> None:
        self._call(lib.raftify_client_repair, token, source, timeout_ms)

    def erase(self, token: int, timeout_ms: int, delete_saved_states: bool, skip_archiver: bool) -> None:
        self._call(lib.raftify_client_erase, token, delete_saved_states, skip_archiver, timeout_ms)

    def acknowledge_replaced_states(self, token: int, timeout_ms: int) -> None:
        self._call(lib.raftify_client_acknowledge_replaced_states, token, timeout_ms)

    def send_message(self, token: int, timeout_ms: int, message: bytes) -> None:
        self._call(lib.raftify_client_send_message, token, message, len(message), timeout_ms)

    def reserve_id(self, token: int, timeout_ms: int, addr: str) -> None:
        text = addr.encode()
        self._call(lib.raftify_client_reserve_id, token, text, len(text), timeout_ms)

    def backup(self, token: int, timeout_ms: int, path: str) -> None:
        text = os.fsencode(path)
        self._call(lib.raftify_client_backup, token, text, len(text), timeout_ms)

    def read_log(self, token: int, timeout_ms: int, first_index: int) -> None:
        """Completes with an `Answer` that has one chunk. Its `index` is 1 if the chunk came over a new stream."""
        self._call(lib.raftify_client_read_log, token, first_index, timeout_ms)


class NativeRepeat:
    """A `raftify_repeat`. It is thread-safe, and the repetitions end when it is dropped."""

    def __init__(self, raw: Any) -> None:
        self._raw = ffi.gc(raw, lib.raftify_repeat_free)

    def latest(self) -> tuple[float, bytes] | None:
        """Returns the last applied repetition: the seconds from the start until it was sent, and its result."""
        sent_after_ms = ffi.new("int64_t *")
        size = ffi.new("size_t *")
        while True:
            buffer = ffi.new("uint8_t[]", size[0])
            call(lib.raftify_repeat_latest, self._raw, sent_after_ms, buffer, len(buffer), size)
            if size[0] <= len(buffer):
                return None if sent_after_ms[0] < 0 else (sent_after_ms[0] / 1000, bytes(buffer[0 : size[0]]))
