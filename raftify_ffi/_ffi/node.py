"""`NativeNode`: the C functions of a node, with types."""

from array import array
from collections.abc import Callable, Mapping, Sequence
from typing import Concatenate, Final

import msgspec

from .call_marker import CallMarker
from .config import NativeConfig, as_text
from .digest import NativeDigest
from .event_queue import Answer, Queue
from .gil import ADDRESS, keeping_gil
from .library import call, ffi, lib
from .members import MemberChange, change_table, peer_table
from .node_status import NativeStatus, Replacements
from .pointer import Pointer
from .runtime import NativeRuntime

#: A method of `NativeNode` that takes a token, a timeout in milliseconds, and then the parameters `P`.
type NodeRequest[**P] = Callable[Concatenate[NativeNode, int, int, P], None]

# Every command or query passes through some of these.
_propose: Final = keeping_gil(lib.raftify_propose)
_propose_in_session: Final = keeping_gil(lib.raftify_propose_in_session)
_propose_each_row: Final = keeping_gil(lib.raftify_propose_each_row)
_propose_row: Final = keeping_gil(lib.raftify_propose_row)
_propose_in_session_row: Final = keeping_gil(lib.raftify_propose_in_session_row)
_read: Final = keeping_gil(lib.raftify_read)
_query: Final = keeping_gil(lib.raftify_query)
_answer: Final = keeping_gil(lib.raftify_answer)
_answer_packed: Final = keeping_gil(lib.raftify_answer_packed)
_apply_doubtful: Final = keeping_gil(lib.raftify_apply_doubtful)
_skip_query: Final = keeping_gil(lib.raftify_skip_query)
_prepare_done: Final = keeping_gil(lib.raftify_prepare_done)
_prepare_done_in_transaction: Final = keeping_gil(lib.raftify_prepare_done_in_transaction)
_apply_told_timed: Final = keeping_gil(lib.raftify_apply_told_timed)
_report_state_size: Final = keeping_gil(lib.raftify_report_state_size)


class ReadBuffer:
    """Memory that successive calls of `NativeNode.restore_read` reuse."""

    def __init__(self, size: int) -> None:
        self.raw = ffi.new("uint8_t[]", size)


class NativeNode(Pointer):
    """A `raftify_node`. Its methods are thread-safe, and return immediately unless they say that they block.

    A method that takes a `token` submits a request. Unless it raises, the queue later has one completion with that
    token. A method that takes a `request` replies to the record with that number.
    """

    __slots__ = ()

    @classmethod
    def start(
        cls,
        runtime: NativeRuntime,
        queue: Queue,
        config: NativeConfig,
        node_id: int,
        addr: str,
        peers: Mapping[int, str] | None,
    ) -> NativeNode:
        """Opens the node's directory, which blocks. A completion with the token 0 follows once it is listening."""
        text = addr.encode()
        out = ffi.new("raftify_node **")
        with peer_table(peers or {}) as table:
            call(
                lib.raftify_node_start,
                runtime.raw,
                queue.raw,
                config.raw,
                node_id,
                text,
                len(text),
                table if peers else ffi.NULL,
                len(table),
                peers is not None,
                ffi.NULL,  # no callbacks: the store's requests arrive through the queue
                out,
            )
        return cls(out[0], lib.raftify_node_free, lib.raftify_node_number(out[0]), f"node {node_id}")

    def close(self, timeout_ms: int) -> None:
        """Begins to stop the node. CLOSED is its last record."""
        with self as raw:
            lib.raftify_node_close(raw, timeout_ms)

    # ---- proposals ---------------------------------------------------------------------------------------------------

    def propose(self, token: int, timeout_ms: int, command: bytes, in_session: bool) -> None:
        function = _propose_in_session if in_session else _propose
        self._call_keeping_gil(function, token, command, len(command), timeout_ms)

    def propose_row(self, first_token: int, timeout_ms: int, data: bytes, sizes: array[int], in_session: bool) -> None:
        """Proposes concatenated commands, all or none, with consecutive tokens. `sizes` has the type code `Q`."""
        function = _propose_in_session_row if in_session else _propose_each_row
        self._call_keeping_gil(function, first_token, data, len(data), *sizes.buffer_info(), timeout_ms)

    def propose_group(self, first_token: int, timeout_ms: int, data: bytes, sizes: array[int]) -> None:
        """Like `propose_row` outside a session, for commands that the leader must admit together."""
        self._call_keeping_gil(_propose_row, first_token, data, len(data), *sizes.buffer_info(), timeout_ms)

    def propose_many(self, first_token: int, timeout_ms: int, commands: Sequence[bytes]) -> None:
        """Like `propose_group`, for commands that are too large to concatenate."""
        buffers = [ffi.from_buffer("uint8_t[]", command) for command in commands]
        rows = [(token, buffer, len(buffer)) for token, buffer in enumerate(buffers, first_token)]
        self._call(lib.raftify_propose_many, ffi.new("raftify_proposal[]", rows), len(rows), timeout_ms)

    def withdraw(self, tokens: list[int]) -> None:
        """Stops retrying or watching for these requests."""
        self._call(lib.raftify_withdraw, tokens, len(tokens))

    # ---- other requests ----------------------------------------------------------------------------------------------

    def read(self, token: int, timeout_ms: int) -> None:
        """Completes once the store has applied every write that was acknowledged before this call."""
        self._call_keeping_gil(_read, token, timeout_ms)

    def query(self, token: int, timeout_ms: int, query: bytes, known: Answer | None) -> None:
        """Completes with an `Answer`. With `known`, it waits for a different one."""
        index = 0 if known is None else known.index
        digest = ffi.NULL if known is None else ffi.new("uint64_t *", known.digest)
        self._call_keeping_gil(_query, token, query, len(query), index, int(ffi.cast(ADDRESS, digest)), timeout_ms)

    def transfer_leader(self, token: int, timeout_ms: int, node_id: int | None) -> None:
        self._call(lib.raftify_transfer_leader, token, node_id or 0, timeout_ms)

    def change_members(self, token: int, timeout_ms: int, changes: Sequence[MemberChange]) -> None:
        with change_table(changes) as table:
            self._call(lib.raftify_change_members, token, table, len(table), timeout_ms)

    def set_machine_version(self, token: int, timeout_ms: int, version: int) -> None:
        self._call(lib.raftify_set_machine_version, token, version, timeout_ms)

    def force_machine_version(self, token: int, timeout_ms: int, version: int) -> None:
        self._call(lib.raftify_force_machine_version, token, version, timeout_ms)

    def set_state_quota(self, token: int, timeout_ms: int, quota: int) -> None:
        self._call(lib.raftify_set_state_quota, token, quota, timeout_ms)

    def snapshot(self, token: int, timeout_ms: int) -> None:
        self._call(lib.raftify_snapshot, token, timeout_ms)

    def verify(self, token: int, timeout_ms: int) -> None:
        self._call(lib.raftify_verify, token, timeout_ms)

    def repair(self, token: int, timeout_ms: int, source: int) -> None:
        self._call(lib.raftify_repair, token, source, timeout_ms)

    def erase(self, token: int, timeout_ms: int, delete_saved_states: bool, skip_archiver: bool) -> None:
        self._call(lib.raftify_erase, token, delete_saved_states, skip_archiver, timeout_ms)

    def acknowledge_replaced_states(self, token: int, timeout_ms: int) -> None:
        self._call(lib.raftify_acknowledge_replaced_states, token, timeout_ms)

    def send_message(self, token: int, timeout_ms: int, message: bytes) -> None:
        self._call(lib.raftify_send_message, token, message, len(message), timeout_ms)

    def step_down(self, token: int, timeout_ms: int) -> None:
        self._call(lib.raftify_step_down, token, timeout_ms)

    def join(self, token: int, timeout_ms: int, ticket_json: str) -> None:
        text = ticket_json.encode()
        self._call(lib.raftify_join, token, text, len(text), timeout_ms)

    def leave(self, token: int, timeout_ms: int) -> None:
        self._call(lib.raftify_leave, token, timeout_ms)

    def prepare_stop(self, token: int, timeout_ms: int) -> None:
        """Stops storing commands, and completes once those in the log are applied."""
        self._call(lib.raftify_prepare_stop, token, timeout_ms)

    # ---- the store's replies -----------------------------------------------------------------------------------------

    def apply_done(self, request: int, outcomes: bytes, duration: float, run_time: float) -> None:
        """Reports a batch as applied, with the packed outcomes that the library asked for and its times in seconds."""
        run_us = int(run_time * 1e6) if run_time > 0 else 0
        self._call_keeping_gil(_apply_told_timed, request, outcomes, len(outcomes), int(duration * 1e6), run_us)

    def apply_result(self, request: int, index: int, result: bytes) -> None:
        self._call(lib.raftify_apply_result, request, index, result, len(result))

    def apply_doubtful(self, request: int, index: int) -> None:
        self._call_keeping_gil(_apply_doubtful, request, index)

    def machine_failed(self, request: int, index: int, reason: bytes) -> None:
        self._call(lib.raftify_machine_failed, request, index, reason, len(reason))

    def prepare_done(self, request: int, verdicts: bytes, in_transaction: bool) -> None:
        function = _prepare_done_in_transaction if in_transaction else _prepare_done
        self._call_keeping_gil(function, request, verdicts, len(verdicts))

    def prepare_wake(self) -> None:
        self._call(lib.raftify_prepare_wake)

    def call_marker(self) -> CallMarker:
        out = ffi.new("uint8_t **")
        self._call(lib.raftify_call_marker_get, out)
        return CallMarker(out[0])

    def answer(self, request: int, data: bytes, *, failed: bool) -> None:
        """Replies to a query with its result, or with the text of its failure."""
        self._call_keeping_gil(_answer, request, failed, data, len(data))

    def answer_packed(self, answers: bytes) -> None:
        """Replies to several queries. Each answer is packed like an outcome of `apply_done`, with its query's number."""
        self._call_keeping_gil(_answer_packed, answers, len(answers))

    def skip_query(self, request: int = 0) -> None:
        """Reports that a query has waited too long to be run. 0 stands for one that the library never saw."""
        self._call_keeping_gil(_skip_query, request)

    def digest_done(self, request: int, digest: NativeDigest) -> None:
        self._call(lib.raftify_digest_done, request, digest.raw)

    def snapshot_write(self, request: int, data: bytes, chunk_size: int) -> None:
        """Appends to a snapshot, which blocks. Another thread can free the node between two chunks."""
        buffer = ffi.from_buffer("uint8_t[]", data)
        for offset in range(0, len(data), chunk_size):
            with self as raw:
                call(lib.raftify_snapshot_chunk, raw, request, buffer + offset, min(chunk_size, len(data) - offset))

    def snapshot_done(self, request: int, failure: str | None) -> None:
        reason = (failure or "").encode("utf-8", "replace")
        self._call(lib.raftify_snapshot_done, request, failure is not None, reason, len(reason))

    def restore_read(self, request: int, offset: int, buffer: ReadBuffer) -> bytes:
        """Reads from the snapshot that is being restored, which blocks. Returns no bytes at its end."""
        count = ffi.new("size_t *")
        with self as raw:
            call(lib.raftify_restore_read, raw, request, offset, buffer.raw, len(buffer.raw), count)
        return bytes(ffi.buffer(buffer.raw, count[0]))

    def restore_done(self, request: int) -> None:
        self._call(lib.raftify_restore_done, request)

    # ---- settings ----------------------------------------------------------------------------------------------------

    def change_setting(self, name: str, value: str | int | bool) -> None:
        key = name.encode()
        text = as_text(value).encode()
        self._call(lib.raftify_node_set, key, len(key), text, len(text))

    def set_log_level(self, level: str) -> None:
        text = level.encode()
        self._call(lib.raftify_node_set_log_level, text, len(text))

    def set_prepare_command_size(self, size: int) -> None:
        """Sets the size from which a command always goes through the prepare step."""
        self.change_setting("prepare_command_size", size)

    def allow_new_format(self) -> None:
        """Lets the cluster activate the library format that this node requests."""
        self.change_setting("activate_format", True)

    # ---- reports, most of which the C ABI takes as settings ----------------------------------------------------------

    def enforce_derived_quotas(self) -> None:
        self.change_setting("enforce_derived_quotas", True)

    def report_state_size(self, size: int) -> None:
        self._call_keeping_gil(_report_state_size, size)

    def report_task(self, name: str, outcome: int, reason: str) -> None:
        """Reports an attempt of a background task. `outcome` is one of the `TASK_` constants."""
        key = name.encode()
        text = reason.encode(errors="backslashreplace")
        self._call(lib.raftify_node_report_task, key, len(key), outcome, text, len(text))

    def report_paused(self, is_paused: bool) -> None:
        """Reports whether a snapshot or a restore is blocking commands."""
        self.change_setting("machine_paused", is_paused)

    def report_leader_job(self, is_running: bool) -> None:
        """Reports whether a change of leader would cancel a job of the application."""
        self.change_setting("leader_job", is_running)

    def report_progress(self, index: int) -> None:
        """Reports the index that a long batch has reached."""
        self.change_setting("machine_progress", index)

    def report_prepare_room(self, room: int | None) -> None:
        """Reports the bytes that are left below the store's own limits, or None if it has none."""
        self.change_setting("prepare_room", "" if room is None else room)

    def report_snapshot_overhead(self, size: int) -> None:
        """Reports the bytes that a snapshot has beyond the state's size."""
        self.change_setting("snapshot_overhead", size)

    def report_disk_room(self, for_growth: int, for_freeing: int, reason: str) -> None:
        """Reports the bytes that commands may take on the store's own disk, and what limits them."""
        self.change_setting("store_disk_room", f"{max(for_growth, 0)} {max(for_freeing, 0)} {reason}")

    def clear_disk_room(self) -> None:
        self.change_setting("store_disk_room", "")

    def report_shares(self, shares: Sequence[object]) -> None:
        """Adds rows to the status's shares. Each has the fields of `ShareStatus`."""
        self.change_setting("shares", msgspec.json.encode(shares).decode())

    def report_store_problems(self, notice: str, alarm: str) -> None:
        """Sets what the status says about the store. An empty text clears it."""
        self.change_setting("store_notice", notice)
        self.change_setting("store_alarm", alarm)

    def report_changed_code(self, text: str, *, is_error: bool) -> None:
        """Sets the status's error or notice about the application's code. An empty text clears it."""
        self.change_setting("code_error" if is_error else "code_notice", text)

    def report_switch_check(self, index: int, blocker: str) -> None:
        """Reports the checks for the `switch_check_index` of the status. An empty blocker means that they passed."""
        # In this order, the leader never combines a new index with an old result.
        self.change_setting("switch_blocker", blocker)
        self.change_setting("switch_checked_index", index)

    # ---- status ------------------------------------------------------------------------------------------------------

    def status_json(self) -> bytes:
        text = ffi.new("char **")
        size = ffi.new("size_t *")
        self._call(lib.raftify_node_status, text, size)
        try:
            return bytes(ffi.unpack(text[0], size[0]))
        finally:
            lib.raftify_string_free(text[0])

    def status(self) -> NativeStatus:
        return msgspec.json.decode(self.status_json(), type=NativeStatus)

    def repair_index(self) -> int:
        """Returns the last index at which a repair, or a snapshot over a diverged state, replaced the state, or 0."""
        status = msgspec.json.decode(self.status_json(), type=Replacements)
        return max(one.index for one in (status.repair, *status.verification.replaced_states))
