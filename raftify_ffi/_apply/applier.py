"""The applier: the task that serves the library's requests to a node's store, one after another, in
the order of the log.

The way of a batch of commands, from the library's queue to the callers that proposed them:

1. `Bridge` drains the queue and gives the record to its node (`_bridge/bridge.py`), and the node gives the
   request to `Applier.put`.
2. If the task waits, `_begin` applies the batch at once, in the same turn of the event loop
   (`_util/eager_step.py`). Otherwise the request waits in `_requests` until `run` comes to it.
3. `_apply_batch` calls `apply` for one command after the other.
4. Each result goes to the future of its proposer, or with its neighbours to that of their
   `propose_many` (`Run` in `_bridge/completions.py`). If `apply` raised, `_command_failed` gives the proposer
   that exception.
5. The library is told that the batch is applied (`replies.py`).

A batch that was begun at once and suspends is finished by the task. In either case a method of the
store sees the same context variables and the same `asyncio.current_task()`, because commands must
have the same outcome on every node, however their batches arrived.

Invariants:
- Two methods of the store never run at the same time. While `snapshot()` captures the state nothing
  is applied (`snapshotter.py`).
- An `Exception` of `apply` is the outcome of the command. An exception that tells of a fault of
  this node (`faults.py`) stops the node, and the entry counts as not applied.
- Awaiting a method that does not suspend costs no turn of the event loop. Between two methods
  readers and the event loop get their turns (`scheduler.py`).
- A caller that gets a result may at once read the status or the store: the command counts as
  applied before any other code runs.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import time
from collections import OrderedDict, deque
from collections.abc import Callable, Coroutine
from types import CoroutineType
from typing import Any, Final, NoReturn

from .._bridge.completions import NO_TOKEN, Run, Waiters
from .._errors import ApplyError, Closed, Refused
from .._ffi.logs import raft_log
from .._ffi.pointer import Pointer
from .._model.reentrancy import enter_store
from .._model.store import StoreMethods, contiguous_bytes
from .._model.store_requests import ENTRY, ApplyRequest, Request, SnapshotRequest, commands_of, term_of, with_places
from .._telemetry.histograms import Histogram
from .._telemetry.tracing import ApplySpans
from .._util.eager_step import EagerStep
from .error_log import Refusals
from .faults import is_of_this_node
from .replies import OUTCOME, Answers, text_of
from .scheduler import TURN_ENTRIES, TURN_SECONDS, Turns
from .snapshotter import Snapshotter

#: The number of exceptions that are kept for proposers on this node, who may ask for them.
_KEPT_EXCEPTIONS: Final = 1024


class MachineStopped(Exception):
    """The store has failed and the library has been told. This exception ends the applier."""


class Applier:
    """Serves the library's requests to the store of one node: apply, snapshot and restore."""

    def __init__(
        self,
        node: Pointer,
        node_id: int,
        methods: StoreMethods,
        stop_on_error: bool,
        waiters: Waiters,
        *,
        held_index: int = 0,
        on_progress: Callable[[], None] = lambda: None,
        log: logging.Logger = raft_log,
        durations: Histogram | None = None,
        spans: ApplySpans | None = None,
    ) -> None:
        self._node_id = node_id
        self._methods = methods
        self._stop_on_error = stop_on_error
        #: The last index of the log when the node was started. Commands up to it count as replayed.
        self._held_index = held_index
        #: Called when a request was served.
        self._on_progress = on_progress
        self._log = log
        #: How long the batches of commands have taken.
        self._durations = durations or Histogram()
        #: Makes the spans of OpenTelemetry. None in programs that do not use it.
        self._spans = spans

        # The requests, and the task that serves them.
        self._requests: deque[Request] = deque()
        #: The number of the next request. The library numbers its requests without a gap, so a gap
        #: means that one was lost.
        self._next = 1
        #: Set while the task waits for a request; its result wakes the task.
        self._wake: asyncio.Future[None] | None = None
        self._step = EagerStep()
        #: The turn of the event loop in which a batch was last begun at once.
        self._turn = 0
        #: Whether `apply` has never suspended so far. Only then is it worth beginning a batch at
        #: once.
        self._plain = True
        self._stopping = False

        # The outcomes of commands, and where they go.
        #: Proposers on this node get their outcomes through these, without the library.
        self._waiters = waiters
        self._run = Run(waiters)
        self._answers = Answers(node, node_id, log)
        self._refusals = Refusals(node_id)
        #: The exceptions that `apply` raised, by index, for proposers on this node.
        self.raised: OrderedDict[int, BaseException] = OrderedDict()
        #: The index up to which everything is applied. The library is told with the end of the
        #: batch.
        self.told_index = 0

        self.turns = Turns()
        self.snapshots = Snapshotter(node, node_id, methods, self.turns, self._answers, log)
        #: The exception with which the store itself failed, or the work of calling it; and whether
        #: the library knows of it.
        self.fault: BaseException | None = None
        self.fault_told = False

    def start(self, body: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Starts the task that runs `body`, which awaits `run`. Called on the home loop."""
        task, possible = self._step.start(body)
        self._plain = self._plain and possible
        return task

    # ---- a request arrives -----------------------------------------------------------------------------------------------------------

    def put(self, request: Request, turn: int) -> None:
        """Takes a request of the library. `turn` is a number that differs from one turn of the
        event loop to the next. An exception that must end the program is raised here, as it would
        be from the task."""
        if self._stopping:
            return  # the log still has the entries
        if request.request != self._next:
            self._something_was_lost(request.request)
            return
        wake = self._wake
        idle = wake is not None and not wake.done() and not self._step.going_on
        idle = idle and self._plain and not self.turns.reading
        if not (idle and type(request) is ApplyRequest and self._begin(request, turn)):
            self._requests.append(request)
            self._wake_up()
        # This is the last step, because an exception before it (Ctrl-C) may have kept the request
        # from being served.
        self._next += 1

    def _begin(self, request: ApplyRequest, turn: int) -> bool:
        """Applies the batch at once, as far as that goes without suspending. Called while the task
        waits and no other request does. Returns False if the batch was not begun."""
        if turn != self._turn:
            self._turn = turn
            self.turns.begin()
        try:
            if self._step.run(self._apply_batch, request):
                self._on_progress()
            elif self._step.half_way:
                self._plain = not self.turns.busy
                self._wake_up()
            else:
                return False
        except BaseException as error:
            self.failed(error)
            self.stop()
            if not isinstance(error, MachineStopped):
                raise
        return True

    def _wake_up(self) -> None:
        if self._wake is not None and not self._wake.done():
            self._wake.set_result(None)

    # ---- the task serves it ----------------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Serves requests until the applier is stopped. Raises only what must not be swallowed:
        `CancelledError`, `KeyboardInterrupt`, `SystemExit`."""
        enter_store()
        try:
            while not self._stopping:
                if self._requests:
                    if self.turns.reading and not isinstance(self._requests[0], SnapshotRequest):
                        await self.turns.unread()
                        if self._stopping:
                            break
                    await self._serve(self._requests.popleft())
                else:
                    cancelled = await self._wait()
                    self.turns.begin()
                    if not self._step.half_way:
                        continue
                    await self._step.rest(cancelled)
                self._on_progress()
                await self.turns.between()
        except MachineStopped:
            pass
        finally:
            self._stopping = True
            self._refusals.end()
            self.turns.let_in()

    async def _wait(self) -> asyncio.CancelledError | None:
        """Waits for the next request. If the task is cancelled meanwhile and a method of the store
        is half way, the `CancelledError` is returned: it is meant for that method."""
        self._wake = asyncio.get_running_loop().create_future()
        try:
            await self._wake
        except asyncio.CancelledError as error:
            if not self._step.half_way:
                raise
            return error
        finally:
            self._wake = None
        return None

    async def _serve(self, request: Request) -> None:
        if isinstance(request, ApplyRequest):
            await self._apply_batch(request)
        elif isinstance(request, SnapshotRequest):
            try:
                await self.snapshots.take(request)
            except BaseException as error:
                if not hasattr(asyncio.Task, "cancelling"):
                    # Python 3.10 cannot tell whether this task or something that the store awaited
                    # was cancelled. The node ends in both cases, and this is the reason that it
                    # gives.
                    self.failed(error)
                raise
        else:
            try:
                await self.snapshots.restore(request)
            except BaseException as error:
                self._machine_failed(request.request, request.at, "restore", error)
            self._answers.restore_done(request.request)

    # ---- the commands of a batch -----------------------------------------------------------------------------------------------------

    async def _apply_batch(self, batch: ApplyRequest) -> None:
        """Calls `apply` for the commands of a batch, gives the results to their proposers, and
        tells the library."""
        if not batch.entries:
            return await self._enter_version(batch)
        request, count, data, version, _, format = batch
        del batch  # as at the end of the function: an exception that is kept holds this frame and its variables
        table = data[: count * ENTRY.size]
        methods, turns, monotonic = self._methods, self.turns, time.monotonic
        begun = monotonic()
        if methods.apply_all is not None:
            apply = await turns.call(methods.apply_all, commands_of(table, data, self._held_index, version, format))
        elif methods.wants_applied:
            apply = with_places(methods.apply, table, self._held_index, version, format)
        else:
            apply = methods.apply
        if self._spans is not None:
            apply = self._spans.around(apply, table, None if methods.apply_all is None else begun)
        #: The outcomes for which the library has asked.
        outcomes: list[bytes] = []
        token = 0
        #: The run of commands of one `propose_many`: the function that takes its next result, the
        #: token that continues it, and the token after its last one. These are variables of the
        #: loop, because a call for each result would cost 3 % of a proposal.
        run, proposer = self._run, self._waiters.pending.pop
        add, expected, end = outcomes.append, NO_TOKEN, NO_TOKEN
        entries, limit, turn_ends = turns.entries, TURN_ENTRIES, turns.began + TURN_SECONDS
        try:
            for index, offset, size, wanted, token in ENTRY.iter_unpack(table):
                try:
                    result = apply(data[offset : offset + size])
                    if (
                        type(result) is not bytes
                        and result is not None
                        and (type(result) is CoroutineType or inspect.isawaitable(result))
                    ):
                        # These are for the code that runs if `apply` suspends.
                        turns.busy, self.told_index = True, index - 1
                        result = await result
                        if turns.readers or self._stopping:
                            limit = 0
                    if result is None:
                        result = b""
                    elif type(result) is not bytes:
                        result = _bytes_of(result)
                except Exception as error:
                    if is_of_this_node(error):
                        self._apply_failed(request, index, error)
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
                            self.told_index = index
                            run.tell()
                            expected = NO_TOKEN
                    elif token:
                        try:
                            proposer(token).set_result(result)
                        except KeyError:
                            self.told_index = index
                            add, expected, end = run.begin(token, result)
                        except asyncio.InvalidStateError:
                            pass  # the proposer was cancelled
                    elif wanted:
                        outcomes += (OUTCOME.pack(index, 0, len(result)), result)
                entries += 1
                # The applier can be stopped, or readers can wait, only after something was awaited
                # or raised, and the limit is 0 then; or after this thread stood still, and the turn
                # is over then.
                if entries >= limit or monotonic() > turn_ends:
                    turns.busy, turns.entries, self.told_index = False, entries, index
                    await turns.between()
                    if turns.reading:
                        await turns.unread()
                    if self._stopping:
                        return
                    entries, limit, turn_ends = turns.entries, TURN_ENTRIES, turns.began + TURN_SECONDS
            self.told_index = index
        finally:
            turns.busy, turns.entries = False, entries
            run.tell()
            # An exception that was raised here may be kept for its proposer, and its traceback
            # holds this frame. So the payloads are released.
            data = table = b""
        self._durations.observe(monotonic() - begun)
        soon = count == 1 and token and not outcomes and self._step.going_on
        if methods.watched is not None and (changed := methods.watched.changed_by(count)) is not None:
            outcomes.insert(0, OUTCOME.pack(0, 0, len(changed)) + changed)
        (self._answers.applied_soon if soon else self._answers.applied)(request, b"".join(outcomes))

    async def _enter_version(self, batch: ApplyRequest) -> None:
        """Lets the store go over to the version that comes into force. If it cannot, the library tells
        whoever has set the version, and compares that between nodes like the failure of a command."""
        request, _, _, version, index, format = batch
        outcomes = b""
        if self._methods.upgrade is not None and version:
            self.turns.busy = True
            try:
                await self._methods.upgrade(version, index, format)
            except Exception as error:
                if is_of_this_node(error):
                    self._machine_failed(request, index, "upgrade", error)
                extra = {"node_id": self._node_id, "term": None, "index": index}
                self._log.error(
                    "node %d: the store cannot go over to version %d, and goes on as before: %s",
                    self._node_id, version, text_of(error), exc_info=error, extra=extra,
                )  # fmt: skip
                text = text_of(error).encode("utf-8", "replace")
                outcomes = OUTCOME.pack(index, 1, len(text)) + text
            except BaseException as error:
                self._machine_failed(request, index, "upgrade", error)
            finally:
                self.turns.busy = False
        self.told_index = index
        self._answers.applied(request, outcomes)

    def _command_failed(self, request: int, index: int, table: bytes, error: Exception, token: int, wanted: int) -> str:
        """Gives the exception of `apply` to the proposer, and notes it in the log. Returns the text
        that is the command's outcome for other nodes."""
        if isinstance(error, Refused) and (answer := _answer_of(error, index)) is not None:
            # The command answers with it on purpose: nothing to note, and nothing to stop for.
            text, refused = answer
            if token:
                self._refuse(token, index, refused)
            return text
        if self._stop_on_error:
            self._apply_failed(request, index, error)
        text = text_of(error)
        if self._refusals.wants_details(self._log):
            self._refusals.tell(self._log, index, term_of(index, table), text, error)
        else:
            self._refusals.count(index, text)
        if token:
            refusal = ApplyError(text, index=index)
            refusal.__cause__ = error
            if self._refuse(token, index, refusal):
                return text
        if wanted and (token or len(self._waiters)):
            self.raised[index] = error
            if len(self.raised) > _KEPT_EXCEPTIONS:
                self.raised.popitem(last=False)
        return text

    def _refuse(self, token: int, index: int, refusal: ApplyError) -> bool:
        """Gives the exception to the proposer if that waits on this loop, and returns whether it
        does. The library sends the same outcome once more, and nobody waits for it then."""
        waiters = self._waiters
        waiter = waiters.pending.pop(token, None)
        batch = waiters.batch_of(token) if waiter is None else None
        if waiter is None and batch is None:
            return False
        self.told_index = index
        if batch is not None:
            waiters.fail(batch, token, refusal)
        elif not waiter.done():
            waiter.set_exception(refusal)
        return True

    @property
    def has_ended(self) -> bool:
        """Whether the store is not called any more."""
        return self._stopping or self.fault is not None

    # ---- the end ---------------------------------------------------------------------------------------------------------------------

    def begin_nothing_more(self) -> None:
        """Lets the entry that is being applied be the last one, for a node whose home loop stands
        still. May be called from any thread; on the home loop `stop` does the rest."""
        self._stopping = True

    def stop(self) -> None:
        """Makes the applier end after the entry that is being applied. Requests in the queue are
        dropped; the log still has their entries."""
        self._stopping = True
        self._requests.clear()
        if self.turns.threads is not None:
            self.turns.threads.stop()
        self._wake_up()
        self.snapshots.stop()

    def failed(self, error: BaseException) -> None:
        """Notes the exception that ends the work of the applier. An exception noted earlier stays."""
        if self.fault is None and not isinstance(error, MachineStopped):
            self.fault = error

    def _apply_failed(self, request: int, index: int, error: BaseException) -> NoReturn:
        self.told_index = index - 1
        self._machine_failed(request, index, "apply", error)

    def _machine_failed(self, request: int, index: int, method: str, error: BaseException) -> NoReturn:
        """Stops the node because its store has failed. Always raises."""
        then = "; once that is mended, start the node again: it applies the command then" if method == "apply" else ""
        reason = f"{method} failed at index {index}: {text_of(error)}{then}".encode("utf-8", "replace")
        if not self._answers.machine_failed(request, index, reason) and isinstance(error, Closed):
            raise MachineStopped from error  # the store could not go on because the node had ended
        self.fault, self.fault_told = error, True
        extra = {"node_id": self._node_id, "term": None, "index": index}
        self._log.critical(
            "node %d: stopped, the store's %s", self._node_id, reason.decode(), exc_info=error, extra=extra
        )
        if isinstance(error, (KeyboardInterrupt, SystemExit)):
            raise error
        raise MachineStopped from error

    def _something_was_lost(self, request: int) -> None:
        """Stops the node, because a request was lost on its way here. The cause is an exception
        that was raised in the event loop at the wrong moment (Ctrl-C, no memory). Later requests
        must not be applied: the state would no longer be that of the other nodes, and the store
        might save an index which says that it has everything."""
        error = RuntimeError(
            f"request {self._next} of the library never came here, and {request} did; start the node again"
        )
        # The library accepts this answer only to an apply or a restore. The lost request or this
        # one may be a snapshot, but not both, because two snapshots never follow one another. So
        # both requests are answered.
        self._answers.machine_failed(self._next, self.told_index + 1, text_of(error).encode())
        try:
            self._machine_failed(request, self.told_index + 1, "the way to it", error)
        except MachineStopped:
            self.stop()


def _answer_of(error: Refused, index: int) -> tuple[str, Refused] | None:
    """Returns the text of a refusal that is sent, and the refusal for a proposer on this node. None
    if a class that a program has derived from `Refused` cannot say them; it counts as any other
    exception then."""
    try:
        return error.to_text(), error.told(index)
    except Exception:
        return None


def _bytes_of(result: object) -> bytes:
    """Returns the bytes of a buffer that `apply` returned."""
    data = contiguous_bytes(result)
    if data is None:
        raise TypeError(f"apply returned {type(result).__name__}; it may return bytes, a contiguous buffer, or None")
    return data
