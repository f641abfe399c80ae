"""The applier: the task that serves the library's requests to a node's store, one at a time and in log order.

A batch of commands travels from the library's queue to its proposers as follows:

1. `Bridge` drains the queue and passes the record to its node (`_bridge/bridge.py`), which passes the request to
   `Applier.put`.
2. The request is queued in `_requests` until `run` reaches it.
3. `_apply_batch` gets the function `apply` from `Store.begin_batch`, and calls it for each command in order.
4. Each result resolves its proposer's future, or is collected with its neighbours for their `propose_many` (`Run` in
   `_bridge/completions.py`). If `apply` raised, `_command_failed` passes the exception to the proposer.
5. The batch is reported to the library as applied (`replies.py`).

Invariants:

- Store methods never run concurrently. Nothing is applied while `snapshot()` captures the state (`snapshotter.py`).
- An `Exception` from `apply` is the command's outcome. An exception that indicates a local fault (`faults.py`) stops
  the node instead, and the entry counts as not applied. A doubtful one reaches its proposer only through the library,
  which asks the other voters first.
- Awaiting a method that does not suspend costs no event loop iteration. Readers and the event loop get to run between
  methods (`scheduler.py`).
- A caller may read the status or the store as soon as it has its result: the command is marked as applied before any
  other code runs.
"""

import asyncio
import inspect
import operator
import time
from collections import deque
from collections.abc import Callable
from types import CoroutineType
from typing import Any, Final, NoReturn

from .._bridge.completions import NO_TOKEN, Run, Waiters
from .._errors import ApplyError, Closed, Refused
from .._ffi.logs import NodeLog
from .._ffi.node import NativeNode
from .._model.reentrancy import enter_store
from .._model.store import contiguous_bytes
from .._model.store_interface import Batch, Store
from .._model.store_requests import (
    ENTRY,
    ApplyRequest,
    DigestRequest,
    PrepareRequest,
    Request,
    SnapshotRequest,
    term_of,
)
from .._model.task_reports import TaskReports
from .._telemetry.histograms import Histogram
from .._telemetry.tracing import ApplySpans
from .decimal_context import DecimalContext
from .digests import Digester
from .error_log import ErrorLog
from .faults import DOUBTFUL, FAULT, WRONG_DATA, classify
from .global_settings import SettingsTracker
from .pause_notice import PauseNotice
from .preparer import Preparer
from .replies import OUTCOME, Replies, text_of
from .scheduler import TURN_ENTRIES, TURN_SECONDS, Scheduler
from .snapshotter import SetNotice, Snapshotter
from .traceback_log import TracebackLog

#: How many exceptions are kept for local proposers to look up, unless more proposers are known to wait.
_MAX_KEPT_EXCEPTIONS: Final = 1024
#: How long one is kept if its command has no known local proposer.
_UNCLAIMED_EXCEPTION_S: Final = 1.0
#: Once a batch has collected `_MAX_BATCH_RESULT_BYTES` of results above `_SMALL_RESULT_BYTES`, it passes the next ones
#: to the library immediately. Small commands can have large results, and thousands of them would not fit in memory.
_SMALL_RESULT_BYTES: Final = 1024
_MAX_BATCH_RESULT_BYTES: Final = 1 << 20
#: How often a long batch reports its progress, which tells overload from one slow command (S39).
_PROGRESS_INTERVAL_S: Final = 0.25
_pack_outcome: Final = OUTCOME.pack
#: These neither wait for running queries nor abandon them.
_READ_ONLY_REQUESTS: Final = (SnapshotRequest, DigestRequest)


class MachineStopped(Exception):
    """Stops the applier after a store failure has been reported to the library."""


class Applier:
    """Serves the library's requests to the store of one node: apply, snapshot and restore."""

    def __init__(
        self,
        node: NativeNode,
        log: NodeLog,
        store: Store,
        stop_on_error: bool,
        waiters: Waiters,
        *,
        held_index: int = 0,
        on_progress: Callable[[], None] = lambda: None,
        durations: Histogram | None = None,
        spans: ApplySpans | None = None,
        tasks: TaskReports | None = None,
        set_notice: SetNotice = lambda *notice: None,
        tracebacks: TracebackLog | None = None,
    ) -> None:
        self._store = store
        self._stop_on_error = stop_on_error
        #: The last log index at startup. Commands up to this index count as replayed.
        self._held_index = held_index
        #: Called after each request is served.
        self._on_progress = on_progress
        self._log = log
        #: The time taken to apply each batch.
        self._durations = durations or Histogram()
        #: Creates OpenTelemetry spans. None if the application does not use OpenTelemetry.
        self._spans = spans
        self.decimal_context = DecimalContext()
        self._settings = SettingsTracker()

        # The requests, and the task that serves them.
        self._requests: deque[Request] = deque()
        #: The next expected request number. The library numbers requests consecutively, so a gap means one was lost.
        self._next = 1
        #: Set while the task waits for a request; its result wakes the task.
        self._wake: asyncio.Future[None] | None = None
        self._stopping = False
        #: Called if the task is cancelled between two requests. If it returns True, the task continues.
        self.outlives_cancellation: Callable[[], bool] = lambda: False

        # Command outcomes and their recipients.
        #: Local proposers get their outcomes directly through these, bypassing the library.
        self._waiters = waiters
        self._run = Run(waiters)
        self._replies = Replies(node, log)
        self._error_log = ErrorLog(log)
        self.tracebacks = tracebacks or TracebackLog(log)
        #: Exceptions raised by `apply`, by index, for local proposers.
        self.raised: dict[int, BaseException] = {}
        #: The index of each exception that was kept, and its proposer's token.
        self._kept: deque[tuple[int, int]] = deque()
        #: The applied index. It is reported to the library at the end of each batch.
        self.applied_index = 0
        #: The index of the last replayed command that raised an exception other than `Refused`, or 0.
        self.failed_replay_index = 0
        self._size_failed = False
        self._tasks = tasks or TaskReports()

        if store.quota is not None and store.quota.judged_command_size:
            self._replies.send_prepare_command_size(
                1 if store.quota.judges_all_commands else store.quota.judged_command_size
            )
        self._preparer = Preparer(node, store, self._replies.wake_waiting, log)
        self.scheduler = Scheduler()
        self.snapshots = Snapshotter(node, store, self.scheduler, self._replies, log, set_notice)
        #: Keeps a long activation from counting as a stuck command (S42, choice of leader).
        self._upgrade_notice = PauseNotice(node)
        self._digester = Digester(store.digests, self.scheduler, self._replies, log)
        #: The exception from a failure of the store or of the code that calls it, and whether the library knows.
        self.fault: BaseException | None = None
        self.fault_reported = False
        #: False while the node starts. A failure is then raised by its `run()`, and is not logged as well.
        self.has_started = True

    # ---- accepting requests ------------------------------------------------------------------------------------------

    def put(self, request: Request) -> None:
        """Accepts a request from the library."""
        if self._stopping:
            return  # the log still has the entries
        if request.request != self._next:
            self._fail_on_missing_request(request.request)
            return
        self._requests.append(request)
        self._wake_up()
        # Increment last: an exception above (Ctrl-C) may have prevented the request from being served.
        self._next += 1

    def _wake_up(self) -> None:
        if self._wake is not None and not self._wake.done():
            self._wake.set_result(None)

    # ---- serving requests --------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Serves requests until the applier is stopped. Raises only what must not be swallowed:
        `CancelledError`, `KeyboardInterrupt`, `SystemExit`."""
        enter_store()
        self.decimal_context.enter()
        try:
            self.report_state_size()
            self._settings.start()
            while not self._stopping:
                if self._requests:
                    if self.scheduler.reading and not isinstance(self._requests[0], _READ_ONLY_REQUESTS):
                        await self.scheduler.unread()
                        if self._stopping:
                            break
                    await self._serve(self._requests.popleft())
                    self._on_progress()
                    if self._requests or self.scheduler.readers:
                        await self.scheduler.between()
                    continue
                self.scheduler.rest()
                self._wake = asyncio.get_running_loop().create_future()
                try:
                    await self._wake
                except asyncio.CancelledError:
                    if not self.outlives_cancellation():
                        raise
                finally:
                    self._wake = None
                self.scheduler.begin()
            await self._preparer.discard()
        except MachineStopped:
            pass
        finally:
            self._stopping = True
            self._error_log.end()
            self.scheduler.rest()
            self.scheduler.let_in()

    async def _serve(self, request: Request) -> None:
        if isinstance(request, ApplyRequest):
            await self._apply_batch(request)
        elif isinstance(request, PrepareRequest):
            # The visible state does not change, so readers need not wait.
            try:
                verdicts = await self._preparer.serve(request)
            except BaseException as error:
                self._machine_failed(request.request, self.applied_index + 1, "prepare", error)
            self._replies.prepared(request.request, verdicts)
        elif isinstance(request, DigestRequest):
            try:
                await self._digester.serve(request)
            except BaseException as error:
                self._machine_failed(request.request, request.at, "state_digest", error)
        elif isinstance(request, SnapshotRequest):
            await self.snapshots.take(request)
        else:
            self._settings.resume()  # a restore takes the place of commands
            try:
                is_restored = await self.snapshots.restore(request)
            except BaseException as error:
                self._machine_failed(request.request, request.at, "restore", error)
            finally:
                self._settings.pause()
            if not is_restored:
                raise MachineStopped
            self.report_state_size()
            self._replies.restore_done(request.request)

    def report_state_size(self) -> None:
        """Sends the size of the state to the library. If the store cannot tell it, the last size stays."""
        if self._store.quota is None:
            return
        try:
            size = operator.index(self._store.quota.state_size())
            if not 0 <= size < 1 << 64:
                raise ValueError(f"the size must be a number of bytes, not {size}")
        except Exception as error:
            if not self._size_failed:
                text = "state_size failed, so the state quota uses the last known size until it is fixed: %s"
                self._log.error(text, text_of(error), exc_info=error)
            self._size_failed = True
            self._tasks.failed(
                "state_size", f"the state quota uses the last known size: {text_of(error)}. Fix state_size"
            )
        else:
            if self._size_failed:
                self._tasks.succeeded("state_size")
            self._replies.send_room(self._store.quota.room())
            if self._store.is_durable:
                self._replies.send_snapshot_overhead(self._store.quota.snapshot_overhead())
            self._replies.send_state_size(size)

    # ---- applying a batch --------------------------------------------------------------------------------------------

    async def _apply_batch(self, batch: ApplyRequest) -> None:
        """Calls `apply` for each command, delivers the results to the proposers, and reports to the library."""
        if not batch.entries:
            return await self._enter_version(batch)
        request, count, data, version, _, format = batch
        del batch  # a saved exception keeps this frame's variables alive; see the `finally` below
        table = data[: count * ENTRY.size]
        store, scheduler, monotonic = self._store, self.scheduler, time.monotonic
        begun = reported = monotonic()
        #: The time spent yielding to the event loop, how long the last yield took, and how often the store was awaited.
        yielded = loop_delay = 0.0
        awaits = 0
        apply: Any = store.begin_batch(Batch(table, data, version, format, self._held_index))
        if not callable(apply):
            awaits += 1
            apply = await scheduler.wait_for(apply)
        if self._spans is not None:
            apply = self._spans.around(apply, table, monotonic() - begun)
        #: The outcomes that the library asked for.
        outcomes: list[bytes] = []
        result_bytes = 0
        #: The current run of `propose_many` results: the function that appends to it, the next expected token, and the
        #: token one past its end. These are locals because a method call per result would slow proposals by 3%.
        run, proposer = self._run, self._waiters.pending.pop
        add, expected, end = outcomes.append, NO_TOKEN, NO_TOKEN
        entries, limit, turn_ends = scheduler.entries, TURN_ENTRIES, scheduler.began + TURN_SECONDS
        self._settings.resume()
        try:
            for index, offset, size, wanted, token in ENTRY.iter_unpack(table):
                try:
                    result = apply(data[offset : offset + size])
                    if (
                        type(result) is not bytes
                        and result is not None
                        and (type(result) is CoroutineType or inspect.isawaitable(result))
                    ):
                        # Update these for any code that runs while `apply` is suspended.
                        scheduler.busy, self.applied_index = True, index - 1
                        awaits += 1
                        result = await result
                        if scheduler.readers or self._stopping:
                            limit = 0
                    if result is None:
                        result = b""
                    elif type(result) is not bytes:
                        result = _bytes_of(result)
                except Exception as error:
                    limit = 0
                    text = self._command_failed(request, index, table, error, token, wanted).encode("utf-8", "replace")
                    outcomes += (OUTCOME.pack(index, 1, len(text)), text)
                except BaseException as error:
                    self._apply_failed(request, index, error)
                else:
                    if token == expected:
                        add(result)
                        expected += 1
                        if expected == end:
                            self.applied_index = index
                            run.tell()
                            expected = NO_TOKEN
                    elif token:
                        try:
                            proposer(token).set_result(result)
                        except KeyError:
                            self.applied_index = index
                            add, expected, end = run.begin(token, result)
                        except asyncio.InvalidStateError:
                            pass  # the proposer was cancelled
                    elif wanted:
                        size = len(result)
                        if (
                            size > _SMALL_RESULT_BYTES
                            and (result_bytes := result_bytes + size) > _MAX_BATCH_RESULT_BYTES
                        ):
                            self._replies.result(request, index, result)
                        else:
                            outcomes.append(_pack_outcome(index, 0, size))
                            outcomes.append(result)
                entries += 1
                # A stop request or a waiting reader can only appear after an await or an exception, which sets `limit`
                # to 0, or after this thread was blocked, in which case the time slice has expired.
                if entries >= limit or monotonic() > turn_ends:
                    scheduler.busy, scheduler.entries, self.applied_index = False, entries, index
                    self._settings.pause()
                    paused_at = monotonic()
                    if paused_at - reported > _PROGRESS_INTERVAL_S:
                        reported = paused_at
                        self._replies.send_progress(index)
                    await scheduler.between()
                    if scheduler.reading:
                        await scheduler.unread()
                    if self._stopping:
                        return
                    loop_delay = monotonic() - paused_at
                    yielded += loop_delay
                    self._settings.resume()
                    entries, limit, turn_ends = scheduler.entries, TURN_ENTRIES, scheduler.began + TURN_SECONDS
            self.applied_index = index
        finally:
            scheduler.busy, scheduler.entries = False, entries
            self._settings.pause()
            run.tell()
            # An exception raised here may be saved for its proposer, and its traceback keeps this frame alive. Release
            # the payloads.
            data = table = apply = b""
        duration = monotonic() - begun
        self._durations.observe(duration)
        if store.quota is not None:
            self.report_state_size()
        if store.watched is not None and (changed := store.watched.changed_by(count)) is not None:
            outcomes.insert(0, OUTCOME.pack(0, 0, len(changed)) + changed)
        # A store that was suspended resumes up to two iterations of the event loop after its work has ended.
        run_time = duration - yielded - awaits * 2 * loop_delay
        self._replies.applied(request, b"".join(outcomes), duration, run_time)

    async def _enter_version(self, batch: ApplyRequest) -> None:
        """Upgrades the store to the version being activated.

        If that fails, the library reports the failure to the caller that set the version, and compares it across nodes
        like the failure of a command.
        """
        request, _, _, version, index, format = batch
        outcomes = b""
        if version:
            self.scheduler.busy = True
            self._settings.resume()
            try:
                with self._upgrade_notice.during_pause():
                    await self._store.upgrade(version, index, format)
            except Exception as error:
                kind = classify(error).kind
                if kind is FAULT:
                    self._machine_failed(request, index, "upgrade", error)
                if kind is DOUBTFUL:
                    self._replies.doubtful(request, index)
                message = (
                    "the store failed to upgrade to version %d, and continues with its previous state: %s. Fix the "
                    "cause on every member, and repeat `raftify_cli version set`"
                )
                self._log.error(message, version, text_of(error), exc_info=error, extra={"index": index})
                text = text_of(error).encode("utf-8", "replace")
                outcomes = OUTCOME.pack(index, 1, len(text)) + text
            except BaseException as error:
                if self._stopping and isinstance(error, asyncio.CancelledError):
                    self.fault, self.fault_reported = error, True  # no reader may see this state
                    self._log.warning("stopped while activating version %d; its next start repeats that", version)
                    raise MachineStopped from error
                self._machine_failed(request, index, "upgrade", error)
            finally:
                self.scheduler.busy = False
                self._settings.pause()
        self.applied_index = index
        self.report_state_size()
        self._replies.applied(request, outcomes)

    def _command_failed(self, request: int, index: int, table: bytes, error: Exception, token: int, wanted: int) -> str:
        """Passes an exception from `apply` to the proposer and logs it. Returns the outcome text for other nodes."""
        kind = classify(error).kind
        if kind is FAULT:
            self._apply_failed(request, index, error)
        if kind is DOUBTFUL:
            self._replies.doubtful(request, index)
        answers_directly = token and kind is not DOUBTFUL

        if isinstance(error, Refused) and (answer := _answer_of(error, index)) is not None:
            # This is a deliberate reply, so do not log it or stop the node.
            text, refused = answer
            if answers_directly:
                self._refuse(token, index, refused)
            return text
        if self._stop_on_error:
            self._apply_failed(request, index, error)
        if index <= self._held_index:
            self.failed_replay_index = index
        text = text_of(error)
        if self._store.undoes_failed_commands:
            self.tracebacks.report("a command", error, "Its changes were undone")
        else:
            self.tracebacks.report("a command", error, "Changes made before an exception remain, so validate first")
        if self._error_log.wants_details():
            self._error_log.tell(index, term_of(index, table), text, error, kind)
        else:
            self._error_log.count(index, text)
        if answers_directly:
            refusal = ApplyError(text, index=index)
            refusal.__cause__ = error
            if self._refuse(token, index, refusal):
                return text
        if wanted and (token or len(self._waiters)):
            self._keep_exception(index, token, error)
        return text

    def _keep_exception(self, index: int, token: int, error: Exception) -> None:
        """Keeps the cause of a rejection that the library delivers."""
        self.raised[index] = error
        self._kept.append((index, token))
        if not token:  # it is probably a client's, and its traceback holds the arguments
            asyncio.get_running_loop().call_later(_UNCLAIMED_EXCEPTION_S, self.raised.pop, index, None)

        while len(self._kept) > _MAX_KEPT_EXCEPTIONS:
            oldest_index, oldest_token = self._kept[0]
            if oldest_token in self._waiters.pending or self._waiters.batch_of(oldest_token) is not None:
                break  # its rejection is doubtful
            self._kept.popleft()
            self.raised.pop(oldest_index, None)

    def _refuse(self, token: int, index: int, refusal: ApplyError) -> bool:
        """Delivers the exception if its proposer is waiting on this loop, and returns whether it was.

        The library later sends the same outcome again, and finds no waiter.
        """
        waiters = self._waiters
        waiter = waiters.pending.pop(token, None)
        batch = waiters.batch_of(token) if waiter is None else None
        if waiter is None and batch is None:
            return False
        self.applied_index = index
        if batch is not None:
            waiters.fail(batch, token, refusal)
        elif not waiter.done():
            waiter.set_exception(refusal)
        return True

    @property
    def has_ended(self) -> bool:
        """Whether the applier has stopped calling the store."""
        return self._stopping or self.fault is not None

    # ---- shutdown ----------------------------------------------------------------------------------------------------

    def request_stop(self) -> None:
        """Prevents any entry after the current one from being applied, for a node whose home loop is stalled.

        Thread-safe. `stop` does the rest on the home loop.
        """
        self._stopping = True

    def stop(self) -> None:
        """Stops the applier after the current entry. Queued requests are dropped; their entries remain in the log."""
        self._stopping = True
        self._requests.clear()
        if self._store.prepare_step is not None:
            self._store.prepare_step.interrupt()
        if self.scheduler.threads is not None:
            self.scheduler.threads.stop()
        self._wake_up()
        self.snapshots.stop()

    def failed(self, error: BaseException) -> None:
        """Records the exception that stopped the applier, unless one is already recorded."""
        if self.fault is None and not isinstance(error, MachineStopped):
            self.fault = error

    def _apply_failed(self, request: int, index: int, error: BaseException) -> NoReturn:
        self.applied_index = index - 1
        self._machine_failed(request, index, "apply", error)

    def _machine_failed(self, request: int, index: int, method: str, error: BaseException) -> NoReturn:
        """Stops the node because its store has failed. Always raises."""
        cause, remedy = text_of(error), "fix the cause"
        if isinstance(error, MemoryError) and not error.args:
            cause, remedy = f"{cause}the node has run out of memory", "give it more memory"
        then = f"; {remedy} and restart the node, which then applies the command again" if method == "apply" else ""
        if isinstance(error, WRONG_DATA):
            then = ""  # it has its own advice
        elif host_remedy := classify(error).remedy:
            cause = cause.rstrip(".: ")
            then = f"; this process caused the error, so the node tries again at its next start; {host_remedy}"
        reason = f"{method} failed at index {index}: {cause}{then}".encode("utf-8", "replace")
        if not self._replies.machine_failed(request, index, reason) and isinstance(error, Closed):
            raise MachineStopped from error  # the store failed only because the node had already stopped
        self.fault, self.fault_reported = error, True
        if self.has_started:
            trace = None if isinstance(error, WRONG_DATA) else error
            self._log.critical("stopped, the store's %s", reason.decode(), exc_info=trace, extra={"index": index})
        if isinstance(error, (KeyboardInterrupt, SystemExit)):
            raise error
        raise MachineStopped from error

    def _fail_on_missing_request(self, request: int) -> None:
        """Stops the node because a request was lost before it reached the applier.

        This happens when an exception (Ctrl-C, out of memory) interrupts the event loop at the wrong moment. Later
        requests must not be applied: the state would diverge from the other nodes, and the store might persist an index
        that claims nothing is missing.
        """
        error = RuntimeError(
            f"expected request {self._next} from the native library, but received request {request}; restart the node"
        )
        # The library accepts this reply only for an apply or a restore. Either the lost request or this one may be a
        # snapshot, but not both, because snapshots are never consecutive. So reply to both.
        self._replies.machine_failed(self._next, self.applied_index + 1, text_of(error).encode())
        try:
            self._machine_failed(request, self.applied_index + 1, "request queue", error)
        except MachineStopped:
            self.stop()


def _answer_of(error: Refused, index: int) -> tuple[str, Refused] | None:
    """Returns a `Refused` as text to send, and as an exception for a local proposer.

    Returns None if the application's subclass fails to produce them. It is then treated like any other exception.
    """
    try:
        return error.to_text(), error.told(index)
    except Exception:
        return None


def _bytes_of(result: object) -> bytes:
    """Returns the bytes of a buffer that `apply` returned."""
    data = contiguous_bytes(result)
    if data is None:
        raise TypeError(f"apply must return bytes, a contiguous buffer or None, not {type(result).__name__}")
    return data
