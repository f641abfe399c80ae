"""The entries, snapshots and upgrades that a machine rejects, and the unusual ones that it accepts."""

from typing import Any

import pytest
from msgspec import msgpack

from raftify_ffi import FormatTooNew, Refused, Replicated, Timed, WrongDirectory, command
from raftify_ffi._classes.snapshot.framing import row
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi._formats import INTERNAL_PREFIX
from raftify_ffi._model.store import placed
from support.replicated.replica import Replica


class Tally(Replicated):
    total: int

    def __init__(self) -> None:
        self.total = 0

    @command
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total


class SecondTally(Tally, name="Tally", version=2):
    pass


def test_a_call_with_a_longer_encoding_of_its_name_is_applied() -> None:
    entry = b"\x94" + msgpack.encode("Tally") + b"\x01\xd9\x03add" + msgpack.encode({"amount": 5})
    assert msgpack.decode(Replica(Tally).apply(entry)) == 5


@pytest.mark.parametrize("call", [["Tally", 1, "absent", {}], ["Tally", 1, "add", {}, ["absent"]]])
def test_an_unknown_internal_command_is_refused(call: list[Any]) -> None:
    with pytest.raises(Refused, match="there is no internal command"):
        Replica(Tally).apply(INTERNAL_PREFIX + msgpack.encode(call))


@pytest.mark.parametrize(
    ("entry", "version", "message"),
    [
        (DeterministicMachine(Tally()).bootstrap.entry, 2, "the initial state has version 1, but version 2 is active"),
        (DeterministicMachine(Tally()).bootstrap.entry[:-1], 1, "the state of Tally is incomplete"),
        (DeterministicMachine(Tally()).bootstrap.entry + row(b"\xc0"), 1, "unexpected data after the end"),
        (row(msgpack.encode("other")), 1, "does not start with a state header"),
        (row(msgpack.encode(["raftify", 1, {}])), 1, "the state header is incomplete"),
    ],
    ids=["version", "truncated", "too long", "no header", "empty header"],
)
async def test_a_bad_initial_state_leaves_room_for_a_good_one(entry: bytes, version: int, message: str) -> None:
    machine = DeterministicMachine(Tally())
    with pytest.raises(Refused, match=message):
        machine.apply(entry, placed(version, False, 2)(1, 1, 0.0))
    assert not machine.has_begun and await machine.snapshot() == b""
    machine.apply(machine.bootstrap.entry, placed(1, False, 2)(2, 1, 0.0))
    assert machine.has_begun


async def test_a_snapshot_of_a_version_that_the_class_lacks_is_rejected() -> None:
    with pytest.raises(FormatTooNew, match="deploy the newer application"):
        DeterministicMachine(Tally()).restore(await Replica(SecondTally).snapshot())
    with pytest.raises(WrongDirectory, match="keep the class for version 1"):
        DeterministicMachine(SecondTally()).restore(await Replica(Tally).snapshot())


@pytest.mark.parametrize(
    ("fields", "message"), [([], "does not set count"), (["count", "other"], "sets the undeclared field other")]
)
async def test_an_upgrade_that_sets_the_wrong_fields_keeps_the_old_version(fields: list[str], message: str) -> None:
    class Count(Replicated, name="Tally", version=2, before=Tally):
        count: int

        def __init__(self) -> None:
            self.count = 0

        def upgrade(self, old: Tally) -> None:
            vars(self).update(dict.fromkeys(fields, old.total))

    replica = Replica(Tally)
    replica.call(Tally.add, 5)
    snapshot, replica.machine = await replica.snapshot(), DeterministicMachine(Count())
    replica.machine.restore(snapshot)
    with pytest.raises(AttributeError, match=f"{message}; version 1 stays active"):
        await replica.upgrade(2)
    assert replica.call(Tally.add, 1) == 6 and replica.machine.snapshot_is_due.is_set()


@pytest.mark.parametrize(("error", "handled"), [(ValueError(), ["a", "b"]), (MemoryError(), ["a"])])
def test_only_a_fault_of_the_node_stops_the_remaining_alarms(error: Exception, handled: list[str]) -> None:
    class Failing(Timed):
        def on_alarm(self, name: str) -> None:
            seen.append(name)
            raise error

    seen: list[str] = []
    part = Failing()
    for name in "ab":
        part.alarms.set_early(name, 0.0)
    with pytest.raises(type(error)):
        part.pass_time(0, 1.0, 0)
    assert seen == handled
