"""Alarms of state machines: they ring once, never early, on every node alike (docs/classes.md)."""

from types import SimpleNamespace

import pytest

from raftify_ffi import InvalidConfig, Replicated
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi._node.classes.alarm_clock import _when
from raftify_ffi.testing import RaftClusters
from raftify_ffi.testing._alone import Alone
from support.polling import until
from support.replicated.alarms import Guests, House, have_left


def test_alarms_ring_in_their_order_and_count_from_the_first_word_after_they_were_set() -> None:
    guests = Guests()
    for name, seconds in (("ann", 5.0), ("bob", 2.0), ("eve", 3.0), ("dan", 1.0)):
        guests.come(name, seconds)
    guests.leave("dan")
    seen = guests.raft.index
    guests.come("late", 0.5)
    guests.pass_time(0, 100.0, seen)  # the time before does not count
    assert guests.gone == []
    guests.pass_time(0, 101.9, seen)
    guests.come("bob", 2.0)  # he stays longer
    guests.pass_time(0, 102.0, guests.raft.index)
    assert guests.gone == []
    guests.pass_time(0, 104.0, guests.raft.index)
    assert guests.gone == ["late", "eve", "bob"]
    guests.pass_time(1, 9.0, guests.raft.index)
    assert guests.gone == ["late", "eve", "bob"], "a leader of another term than the entry's is not believed"
    guests.pass_time(0, 0.5, guests.raft.index)
    assert guests.gone == ["late", "eve", "bob"], "time does not go back"
    guests.pass_time(0, 1.5, guests.raft.index)
    assert guests.gone == ["late", "eve", "bob", "ann"]


def test_a_leader_tells_the_time_long_before_a_late_alarm_since_the_next_one_does_not_know_it() -> None:
    guests = Guests()
    guests.come("ann", 1000.0)
    guests.pass_time(0, 5.0, guests.raft.index)
    for at, left in ((5.0, 100.0), (905.0, 10.0), (1000.0, 5.0)):
        guests.pass_time(0, at, guests.raft.index)
        assert _when(SimpleNamespace(state=guests), (), 0, at, {}) == pytest.approx(at + left)  # type: ignore[arg-type]


def test_cancelled_alarms_take_no_memory() -> None:
    guests = Guests()
    for number in range(5000):
        guests.come("ann", 10.0)
        guests.pass_time(0, number / 1000, guests.raft.index)
    assert len(guests.alarms._due) == 1
    assert (guests.alarms.times.keys(), guests.alarms.fresh) == ({"ann"}, {})


def test_a_failing_alarm_stops_no_other() -> None:
    guests = Guests()
    guests.come("ann", 1.0)
    guests.come("bob", 1.0)
    guests.pass_time(0, 0.0, guests.raft.index)
    guests.there.pop("ann")
    with pytest.raises(KeyError):
        guests.pass_time(0, 2.0, guests.raft.index)
    assert guests.gone == ["bob"]


def test_timed_parts_in_a_dict_are_refused() -> None:
    class Hotels(Replicated):
        hotels: dict[str, House]

        def __init__(self) -> None:
            self.hotels = {}

    with pytest.raises(InvalidConfig, match=r"Hotels.hotels is dict\[str, House\], but Guests sets alarms"):
        Alone(Hotels())


def test_a_state_that_comes_by_a_snapshot_has_its_alarms_looked_at() -> None:
    machine = DeterministicMachine(Guests())
    assert not machine.alarmed.is_set()
    machine.restore(machine.bootstrap.entry)
    assert machine.alarmed.is_set()


async def test_an_alarm_that_fails_is_told_and_holds_up_no_other(
    raft_cluster: RaftClusters, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = await raft_cluster(House, nodes=1)
    await cluster.at("guests").call(Guests.set_stray_alarm, "ann", 0.1)
    await cluster.at("guests").call(Guests.come, "bob", 0.1)
    await have_left(cluster, ["bob"])
    await until(lambda: "an alarm handler failed, and will not be retried: KeyError: 'ann'" in caplog.text)
