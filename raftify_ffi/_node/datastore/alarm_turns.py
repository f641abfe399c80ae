"""`AlarmTurns`: has a datastore's leader run the handlers of the alarms that are due (S54, datastores).

In each turn, the leader records an attempt for some alarms, and then proposes one call for each. The record lets the
next leader see that a node may be stuck in a handler. That node ends its attempts once it runs again.
"""

import asyncio
import secrets
import time
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from itertools import islice
from typing import Final

from ..._calls.caller import Caller
from ..._classes.definition.interface import ALARM_HANDLER
from ..._datastore.commands.alarm_calls import AlarmCall, EndTurn, FireAlarm, OwnTurn, StartTurn, encode_alarm_call
from ..._datastore.commands.alarm_run import has_alarm_handler, shown_name
from ..._datastore.machine import DatastoreMachine
from ..._datastore.state.alarm_attempts import AlarmAttempts
from ..._datastore.state.binding import Binding
from ..._datastore.state.log_entries import Turn
from ..._errors import LeadershipLost, RaftError
from ..._ffi.timeouts import DEFAULT, Timeout
from ..._model.status import Status
from ..._util.backoff import Backoff
from ..._util.cancel_scope import cancel_all
from ..._util.escape import escape
from ..leadership import CANNOT_LEAD, Member
from ..running import RunningNode
from ..store_reports import StoreReports

#: A turn takes twice as many alarms as the previous one has had time for, within this range. It leaves half of the
#: session's window to the application.
_MIN_TURN_ALARMS: Final = 16
_MAX_TURN_ALARMS: Final = 512
#: How often the leader checks on the attempts of other nodes, and the delay after a call has failed, in seconds.
_POLL_INTERVAL_S: Final = 1.0
#: The shortest interval at which every node looks at the attempts, in seconds.
_REVIEW_INTERVAL_S: Final = 0.1
#: The pause after a turn whose failures have used the reserve of a short disk.
_SHORT_DISK_BACKOFF: Final = Backoff(1.0, 60.0)
#: For how many seconds a retry waits for a lost node to be restarted, if the cluster cannot lose another.
_RESTART_WAIT_S: Final = 15.0
_MAX_NAMED_ALARMS: Final = 3
_TASK: Final = "alarm_handlers"


def can_spare_leader(status: Status, stuck: Collection[int]) -> bool:
    """Whether the cluster would still serve calls if a handler blocked its leader too. `stuck` are the connected members
    that have not ended an attempt. Without any, a handler always runs, or a cluster of one would never fire an alarm.
    """
    successors = [node for node, peer in status.peers.items() if peer.connected and node in status.voters]
    return not stuck or any(node not in stuck for node in successors)


def may_retry_lost_turn(status: Status, waited: float, *, is_repeated: bool) -> bool:
    """Whether to retry the handlers that a node was running when it was lost, `waited` seconds ago.

    One of them may have killed it, and would kill this leader too. But the node may also never return, so they
    wait for it without a limit only if an attempt has been interrupted before.
    """
    others = sum(peer.connected for node, peer in status.peers.items() if node in status.voters)
    keeps_majority = others > len(status.voters) // 2
    return keeps_majority or others == len(status.voters) - 1 or (waited >= _RESTART_WAIT_S and not is_repeated)


def failure_notice(attempts: AlarmAttempts) -> str:
    """Returns what the status says about failing alarms, or "" if there are none."""
    if not attempts.failures:
        return ""
    first = next(iter(attempts.failures.values()))
    return (
        f"warning: {ALARM_HANDLER} has failed for {_named(attempts.failures)}, and will be retried: {escape(first.text)}. "
        "Fix the cause, or cancel the alarm"
    )


def _named(names: Collection[str]) -> str:
    shown = ", ".join(map(shown_name, islice(names, _MAX_NAMED_ALARMS)))
    others = len(names) - _MAX_NAMED_ALARMS
    return f"the alarm{'s' * (len(names) > 1)} {shown}" + (f" and {others:,} more" if others > 0 else "")


class AlarmTurns:
    """Used on the home loop. `catch_up` waits until the node has applied all committed entries."""

    def __init__(
        self,
        raft: Member,
        caller: Caller,
        node: RunningNode,
        machine: DatastoreMachine,
        reports: StoreReports,
        catch_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._raft = raft
        self._caller = caller
        self._node = node
        self._machine = machine
        self._reports = reports
        self._catch_up = catch_up

        #: Each of the two tasks has its own event for a change of the alarms.
        self._lead_event, self._review_event = asyncio.Event(), asyncio.Event()
        machine.on_alarms_changed = self._wake
        self._current: Turn | None = None
        self._latest: OwnTurn | None = None
        self._short_disk_turns = 0
        #: When this node first saw that the node of a turn was lost.
        self._lost_at: dict[Turn, float] = {}

    async def run(self) -> None:
        """Returns when the node has stopped."""
        node = self._node
        tasks = [
            node.tasks.spawn(_TASK, f"the task that runs the alarm handlers of {node.name}", self._lead()),
            node.tasks.spawn("alarm_attempts", f"the review of the alarm attempts of {node.name}", self._review()),
        ]
        try:
            await node.ended.wait()
        finally:
            await cancel_all(tasks)

    def _wake(self) -> None:
        self._lead_event.set()
        self._review_event.set()

    async def _propose(self, call: AlarmCall, timeout: Timeout = DEFAULT) -> None:
        await self._caller.propose(encode_alarm_call(call), timeout)

    # ---- on every node -----------------------------------------------------------------------------------------------

    async def _review(self) -> None:
        while True:
            self._review_event.clear()
            try:
                await self._review_attempts()
            except RaftError as error:
                self._node.log.debug("cannot end the attempts of alarms yet: %s", error)
                await asyncio.sleep(_POLL_INTERVAL_S)
                continue

            await self._review_event.wait()
            await asyncio.sleep(_REVIEW_INTERVAL_S)

    async def _review_attempts(self) -> None:
        """Reports the failing alarms, and ends the attempts that this node has left."""
        if self._machine.current_binding is None:
            return
        attempts = self._machine.binding.contents.attempts
        self._reports.set_notice("alarms", failure_notice(attempts), is_alarm=False)

        left = {turn for turn in attempts.running.values() if turn.node == self._raft.node_id} - {self._current}
        latest = self._latest
        for turn in left:
            await self._propose(EndTurn(turn, latest.durations if latest and latest.turn == turn else None))

    # ---- on the leader -----------------------------------------------------------------------------------------------

    async def _lead(self) -> None:
        while not self._raft.is_finished():
            try:
                await self._wait_for_work()  # a cluster without alarms need not catch up
                async with self._raft.leadership():
                    await self._catch_up()
                    await self._take_turns()
            except LeadershipLost:
                continue
            except CANNOT_LEAD:
                return
            except RaftError as error:
                self._node.log.debug("alarm handlers are delayed: %s", error)
                self._node.tasks.failed(_TASK, f"alarm handlers are delayed: {error}", as_leader=True)
                await asyncio.sleep(_POLL_INTERVAL_S)

    async def _wait_for_work(self) -> None:
        while not self._has_work():
            self._node.tasks.succeeded(_TASK)
            self._lead_event.clear()
            await self._lead_event.wait()

    def _has_work(self) -> bool:
        """A release without a handler leaves the alarms set."""
        binding = self._machine.current_binding
        if binding is None or not has_alarm_handler(self._machine.interface.cls):
            return False
        return bool(binding.contents.attempts.running) or _has_waiting_alarms(binding)

    async def _take_turns(self) -> None:
        while True:
            await self._wait_for_work()
            self._lead_event.clear()
            if await self._act(self._machine.binding):
                self._node.tasks.succeeded(_TASK)
                continue

            with suppress(TimeoutError):
                async with asyncio.timeout(_POLL_INTERVAL_S):
                    await self._lead_event.wait()

    async def _act(self, binding: Binding) -> bool:
        """Returns False if there is nothing to do until another node ends its attempts, or is lost."""
        turns = set(binding.contents.attempts.running.values())
        if turns and not await self._may_go_on(turns):
            return False
        if not _has_waiting_alarms(binding):
            return False

        await self._take_turn(binding)
        return True

    async def _may_go_on(self, turns: set[Turn]) -> bool:
        """Ends the turns of the nodes that are lost. Returns whether another turn may start beside the others."""
        status = self._node.status()
        connected = {node for node, peer in status.peers.items() if peer.connected}
        nodes = {turn.node for turn in turns}
        if status.node_id in nodes:
            return False  # `_review` needs the durations of the latest turn

        lost = {turn for turn in turns if turn.node not in connected}
        self._lost_at = {turn: at for turn, at in self._lost_at.items() if turn in lost}
        for turn in lost:
            await self._end_lost_turn(turn, status)

        stuck = nodes & connected
        if can_spare_leader(status, stuck):
            self._node.tasks.succeeded(_TASK)
            return True
        text = (
            f"no alarm fires, because every other voter is lost or stuck in {ALARM_HANDLER}; restart node {min(stuck)}"
        )
        self._node.tasks.failed(_TASK, text, as_leader=True)
        return False

    async def _end_lost_turn(self, turn: Turn, status: Status) -> None:
        """Until then, its alarms wait. A node that returns ends its own turns."""
        attempts = self._machine.binding.contents.attempts
        names = [name for name, one in attempts.running.items() if one == turn]
        if not names:
            return

        if turn not in self._lost_at:
            self._lost_at[turn] = time.monotonic()
            text = "node %d was lost while it ran %s for %s; start it again, so that the retry need not wait"
            self._node.log.warning(text, turn.node, ALARM_HANDLER, _named(names))

        waited = time.monotonic() - self._lost_at[turn]
        if may_retry_lost_turn(status, waited, is_repeated=any(map(attempts.was_interrupted, names))):
            await self._propose(EndTurn(turn, None))

    async def _take_turn(self, binding: Binding) -> None:
        handled = 0 if self._latest is None else len(self._latest.durations)
        max_alarms = min(max(_MIN_TURN_ALARMS, 2 * handled), _MAX_TURN_ALARMS)
        own = OwnTurn(Turn(self._raft.node_id, secrets.randbits(63)))

        self._current, self._latest, binding.own_turn = own.turn, own, own
        try:
            await self._propose(StartTurn(own.turn, max_alarms))
            # Without a deadline, the engine gives a handler as long as any command can get.
            calls = [self._propose(FireAlarm(own.turn, name), None) for name in own.names]
            outcomes = await asyncio.gather(*calls, return_exceptions=True)
        finally:
            self._current = binding.own_turn = None
            self._review_event.set()

        if own.errors:
            text = "%s has failed for %s, and will be retried: %s"
            self._node.log.error(text, ALARM_HANDLER, _named(own.errors), next(iter(own.errors.values())))
        for outcome in outcomes:
            if outcome is not None:
                raise outcome

        self._short_disk_turns = self._short_disk_turns + 1 if own.is_disk_short else 0
        if own.is_disk_short:
            await asyncio.sleep(_SHORT_DISK_BACKOFF.delay(self._short_disk_turns - 1))


def _has_waiting_alarms(binding: Binding) -> bool:
    contents = binding.contents
    return next(contents.attempts.waiting(contents.alarms), None) is not None
