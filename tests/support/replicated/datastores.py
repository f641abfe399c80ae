"""Drives a datastore as a leader and a follower do, without a cluster."""

import math
from collections.abc import Callable
from typing import Any

from raftify_ffi import Replicated
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._classes.timed import Timed
from raftify_ffi._datastore.commands.alarm_calls import FireAlarm, OwnTurn, StartTurn, encode_alarm_call
from raftify_ffi._datastore.state.log_entries import Turn
from raftify_ffi._errors import Refused, apply_error
from raftify_ffi._formats import NEWEST_FORMAT
from raftify_ffi._machine.base import Machine
from raftify_ffi._model.prepare import WAIT, DiskRoom, PrepareBatch, Proposal, Verdict
from raftify_ffi._model.store import placed
from raftify_ffi._new_machine import new_machine
from raftify_ffi.testing._states import snapshot_of

TERM = 1


async def digest_of(machine: Machine) -> list[bytes]:
    hashes: list[bytes] = []
    cursor = b""
    while True:
        digest = await machine.digest(cursor)
        hashes += [part.hash for part in digest.parts or ()]
        if not (cursor := digest.next):
            return hashes


class Pair:
    """A leader and a follower, which may run another release."""

    def __init__(self, make: Callable[[], Replicated], make_follower: Callable[[], Replicated] | None = None) -> None:
        self.leader = new_machine(make())
        self.follower = new_machine((make_follower or make)())
        self.index = 0
        self.log: list[bytes] = []
        self.apply(self.leader.bootstrap.entry)

    @property
    def state(self) -> Any:
        """The follower's object, which has only seen the entries."""
        return self.follower.state

    def encode(self, method: Any, /, *arguments: Any, **named: Any) -> bytes:
        return self.leader.interface.beginning(method.name) + signature_of(method).write(arguments, named)

    def prepare(self, *calls: bytes, is_full: bool = False, disk: DiskRoom | None = None) -> list[Verdict]:
        proposals = [Proposal(call, None) for call in calls]
        version = self.leader.interface.version
        batch = PrepareBatch(proposals, 100.0 + self.index, version, NEWEST_FORMAT, is_full, 0, lambda: None, disk=disk)
        return self.leader.prepare(batch)  # type: ignore[attr-defined,no-any-return]

    def apply(self, entry: Any) -> bytes:
        self.index += 1
        self.log.append(entry)
        applied = placed(self.leader.interface.version, False, NEWEST_FORMAT)(self.index, TERM, 100.0 + self.index)
        result = self.leader.apply(entry, applied)
        assert self.follower.apply(entry, applied) == result
        return result

    def commit(self, *calls: bytes) -> list[Verdict]:
        """Prepares and applies the calls in as few batches as the leader allows. Returns their verdicts."""
        verdicts: list[Verdict] = []
        while len(verdicts) < len(calls):
            decided = [verdict for verdict in self.prepare(*calls[len(verdicts) :]) if verdict is not WAIT]
            verdicts += [self.apply(one) if isinstance(one, bytes) else one for one in decided]
        return verdicts

    def call(self, method: Any, /, *arguments: Any, **named: Any) -> Any:
        """Returns the result, or raises what a caller would get."""
        (outcome,) = self.commit(self.encode(method, *arguments, **named))
        if isinstance(outcome, Refused):
            raise apply_error(outcome.to_text(), committed=False)
        if isinstance(outcome, Exception):
            raise outcome
        return signature_of(method).result(outcome)

    def time_report(self, seconds: float) -> bytes:
        return self.leader.reserved_prefix + self.encode(Timed.pass_time, TERM, seconds, self.index)

    def start_turn(self) -> list[bytes]:
        """Records an attempt for each alarm that is due, and returns the calls that fire them. They have unlimited time."""
        own = self.leader.binding.own_turn = OwnTurn(Turn(1, self.index), seconds=-math.inf)  # type: ignore[attr-defined]
        self.commit(encode_alarm_call(StartTurn(own.turn, 1000)))
        return [encode_alarm_call(FireAlarm(own.turn, name)) for name in own.names]

    def fire_alarms(self, seconds: float) -> dict[str, str]:
        """Reports the time, runs the handlers, and returns why each alarm is failing."""
        self.commit(self.time_report(seconds))
        self.commit(*self.start_turn())
        failures = self.follower.binding.contents.attempts.failures  # type: ignore[attr-defined]
        return {name: failure.text for name, failure in failures.items()}

    async def upgrade(self, version: int) -> None:
        self.index += 1
        try:
            await self.leader.upgrade(version, self.index, NEWEST_FORMAT)
        finally:
            await self.follower.upgrade(version, self.index, NEWEST_FORMAT)

    async def restart(self, make: Callable[[], Replicated]) -> None:
        """Starts both nodes again with this release, from the leader's snapshot."""
        snapshot = await snapshot_of(self.leader)
        self.leader, self.follower = new_machine(make()), new_machine(make())
        self.leader.restore(snapshot)
        self.follower.restore(snapshot)

    async def assert_equal(self) -> None:
        assert await digest_of(self.leader) == await digest_of(self.follower)
        assert await snapshot_of(self.leader) == await snapshot_of(self.follower)
        assert self.leader.state_size() == self.follower.state_size()
