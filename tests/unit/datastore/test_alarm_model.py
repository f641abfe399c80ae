"""Random histories of a datastore's alarms on three machines, against a model of what each entry must do."""

import os
import random
from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from raftify_ffi import Datastore, Table, Timed, command
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._datastore.commands import alarm_run, batch
from raftify_ffi._datastore.commands.alarm_calls import EndTurn, FireAlarm, OwnTurn, StartTurn, encode_alarm_call
from raftify_ffi._datastore.state.log_entries import CancelAlarm, PassTime, SetAlarm, Turn, decode_entry
from raftify_ffi._model.prepare import DiskRoom, PrepareBatch, Proposal
from raftify_ffi._model.store import placed
from raftify_ffi._new_machine import new_machine
from raftify_ffi.testing._states import snapshot_of
from support.replicated.datastores import digest_of

SEEDS = int(os.environ.get("ALARM_MODEL_SEEDS", "20"))
NAMES = "abcdef"
NO_ROOM = DiskRoom(0, 1 << 20, "the disk is short")
#: The leader's clock, what each handler does next, and the handlers that have run in the current batch.
world = SimpleNamespace(now=0.0, behaviours={}, runs=[])


class Bell(Datastore, Timed):
    rings: Table[int, str]

    @command
    def change(self, name: str, seconds: float | None) -> None:
        if seconds is None:
            self.alarms.cancel(name)
        else:
            self.alarms.set(name, seconds)

    def on_alarm(self, name: str) -> None:
        world.runs.append(name)
        behaviour = world.behaviours.get(name, "")
        self.rings[self.raft.index] = name * 1000
        if "repeats" in behaviour:
            self.alarms.set(name, 7)
        if "slow" in behaviour:
            world.now += 4
        if "fails" in behaviour:
            raise ValueError("no")


@dataclass
class Alarm:
    delay: float
    #: None until a time report starts the delay.
    due: float | None = None
    failures: int = 0


class History:
    def __init__(self, seed, format):
        self.rng, self.format = random.Random(seed), format
        self.machines = {node: new_machine(Bell()) for node in (1, 2, 3)}
        self.leader, self.term, self.told, self.index = 1, 1, 0.0, 0
        #: The calls that are on their way to the leader, with the expected effect of each, and the turns that are over.
        self.calls, self.left = [], []
        self.own = None
        self.alarms, self.running, self.rings, self.passed = {}, {}, [], 0.0
        self.apply(self.machine.bootstrap.entry)

    @property
    def machine(self):
        return self.machines[self.leader]

    def apply(self, data):
        self.index += 1
        for machine in self.machines.values():
            machine.apply(data, placed(1, False, self.format)(self.index, self.term, 100.0 + self.index))

    def encode(self, method, *arguments):
        return self.machine.interface.beginning(method.name) + signature_of(method).write(arguments, {})

    def is_due(self, name):
        alarm = self.alarms.get(name)
        return alarm is not None and alarm.due is not None and alarm.due <= self.passed

    # ---- what can happen ---------------------------------------------------------------------------------------------

    def change(self):
        name, seconds = self.rng.choice(NAMES), self.rng.choice([None, 0, 1, 1, 5, 30])
        self.calls.insert(self.rng.randint(0, len(self.calls)), ("change", name, seconds))

    def edit_handler(self):
        behaviours = ["", "repeats", "fails", "repeats and fails", "slow", "slow and fails"]
        world.behaviours[self.rng.choice(NAMES)] = self.rng.choice(behaviours)

    def report_time(self, seconds=None):
        self.told += self.rng.choice([0, 0.5, 2, 10, 200]) if seconds is None else seconds
        call = self.machine.reserved_prefix + self.encode(Timed.pass_time, self.term, self.told, self.index)
        reported = self.machine.binding.contents.alarms
        self.passed += self.told - (reported.told if reported.term == self.term else 0)
        self.apply(*self.prepare([call]))
        for alarm in self.alarms.values():
            alarm.due = self.passed + alarm.delay if alarm.due is None else alarm.due

    def start_turn(self):
        self.leave_turn()
        self.own = self.machine.binding.own_turn = OwnTurn(Turn(self.leader, self.index))
        self.apply(*self.prepare([encode_alarm_call(StartTurn(self.own.turn, self.rng.randint(1, 6)))]))

        waiting = sorted((self.alarms[name].due, name) for name in NAMES if self.is_due(name))
        waiting = [name for _, name in waiting if name not in self.running]
        assert self.own.names == waiting[: max(1, len(self.own.names))]
        if self.format >= 10:
            self.running |= dict.fromkeys(self.own.names, self.own.turn)
        self.calls += [FireAlarm(self.own.turn, name) for name in self.own.names]

    def leave_turn(self):
        if self.own is not None:
            self.left.append(self.own)
        self.own = self.machine.binding.own_turn = None

    def end_turn(self):
        if self.left:
            own = self.left.pop(self.rng.randrange(len(self.left)))
            self.calls.append(EndTurn(own.turn, self.rng.choice([None, own.durations])))

    def change_leader(self):
        self.leave_turn()
        self.leader, self.term, self.told = self.rng.randint(1, 3), self.term + 1, 0.0
        self.calls = [call for call in self.calls if isinstance(call, EndTurn) or self.rng.random() < 0.5]

    async def restart(self):
        node = self.rng.randint(1, 3)
        snapshot = await snapshot_of(self.machines[self.rng.randint(1, 3)])
        if node == self.leader:
            self.change_leader()
        self.machines[node] = new_machine(Bell())
        self.machines[node].restore(snapshot)

    def raise_format(self):
        if self.rng.random() < 0.1:
            self.format = 10

    def prepare(self, calls, is_full=False, disk=None):
        proposals = [Proposal(call, None) for call in calls]
        return self.machine.prepare(PrepareBatch(proposals, 100.0, 1, self.format, is_full, 0, lambda: None, disk=disk))

    def run_batch(self, is_healthy=False):
        """A new leader may commit any prefix of a batch."""
        obstacles = [{}] if is_healthy else [{}, {}, {}, {"is_full": True}, {"disk": NO_ROOM}]
        obstacle, calls = self.rng.choice(obstacles), self.calls
        encoded = [
            self.encode(Bell.change, *one[1:]) if type(one) is tuple else encode_alarm_call(one) for one in calls
        ]
        world.runs.clear()
        verdicts = self.prepare(encoded, **obstacle)

        count = len(calls) if is_healthy or self.rng.random() < 0.8 else self.rng.randint(0, len(calls))
        for call, verdict in zip(calls[:count], verdicts, strict=False):
            if type(verdict) is bytes:
                self.apply(verdict)
                self.follow(call, decode_entry(verdict), has_room=not obstacle)
            else:
                assert type(call) is tuple
                assert obstacle

        self.calls = calls[count:]
        if self.calls:
            self.change_leader()
        else:
            assert not world.runs  # each handler that has run has an entry

    # ---- the model ---------------------------------------------------------------------------------------------------

    def follow(self, call, entry, has_room):
        if self.format < 10:
            assert {type(step) for step in entry.alarms} <= {SetAlarm, CancelAlarm, PassTime}

        match call:
            case ("change", name, None):
                self.alarms.pop(name, None)
            case ("change", name, seconds):
                self.alarms[name] = Alarm(seconds)
            case FireAlarm(turn, name):
                self.follow_handler(turn, name, entry, has_room)
            case EndTurn(turn, durations):
                for name in [name for name, one in self.running.items() if one == turn]:
                    del self.running[name]
                    if self.is_due(name) and (durations is None or durations.get(name, 0) >= 1):
                        self.follow_failure(name)

    def follow_handler(self, turn, name, entry, has_room):
        if self.running.get(name) == turn:
            del self.running[name]
        if entry.command == "skip_alarm":
            is_own = self.own is not None and self.own.turn == turn
            assert not (is_own and self.is_due(name) and self.own.seconds == 0)
            return

        assert (world.runs.pop(0), turn) == (name, self.own.turn)
        assert self.is_due(name)
        assert name not in self.running
        behaviour = world.behaviours.get(name, "")
        if "fails" in behaviour or not has_room:
            self.follow_failure(name)
            return

        self.rings.append(name)
        del self.alarms[name]
        if "repeats" in behaviour:
            self.alarms[name] = Alarm(7)

    def follow_failure(self, name):
        _, delay = self.machine.state.alarms.fresh[name]
        failures = self.alarms[name].failures
        assert min(2**failures, 3600) <= delay <= min(30 * 2**failures, 3600)
        self.alarms[name] = Alarm(delay, failures=failures + (self.format >= 10))

    def check(self):
        for machine in self.machines.values():
            contents = machine.binding.contents
            delays = {name: seconds for name, (_, seconds) in contents.alarms.fresh.items()}
            assert delays == {name: one.delay for name, one in self.alarms.items() if one.due is None}
            assert contents.alarms.times == {name: one.due for name, one in self.alarms.items() if one.due is not None}

            counts = {name: failure.count for name, failure in contents.attempts.failures.items()}
            assert counts == {name: one.failures for name, one in self.alarms.items() if one.failures}
            assert contents.attempts.running == self.running

    async def check_equal(self):
        views = [(await digest_of(one), one.state_size()) for one in self.machines.values()]
        assert views[0] == views[1] == views[2]
        assert [text[0] for text in self.machine.state.rings.values()] == self.rings

    def heal(self):
        """Every alarm that is still set must then fire."""
        world.behaviours.clear()
        self.leave_turn()
        while self.left:
            self.end_turn()
        self.run_batch(is_healthy=True)

        for _ in range(len(NAMES) + 1):
            self.report_time(3600)
            self.start_turn()
            self.run_batch(is_healthy=True)
            self.check()
        assert (self.alarms, self.running) == ({}, {})


@pytest.mark.parametrize("seed", range(SEEDS))
async def test_no_alarm_is_lost_or_fires_early_or_twice(seed, monkeypatch):
    monkeypatch.setattr(batch, "MAX_BATCH_SECONDS", 3600)
    monkeypatch.setattr(alarm_run, "time", SimpleNamespace(monotonic=lambda: world.now))
    world.behaviours.clear()
    history = History(seed, format=9 if seed % 3 == 0 else 10)
    common = [history.change, history.report_time, history.start_turn, history.run_batch, history.run_batch]
    rare = [history.edit_handler, history.end_turn, history.change_leader, history.raise_format]

    for _ in range(300):
        history.rng.choice(common * 3 + rare)()
        if history.rng.random() < 0.02:
            await history.restart()
            await history.check_equal()
        history.check()

    history.heal()
    await history.check_equal()
    assert history.machine.binding.contents.attempts.account.size == 0
