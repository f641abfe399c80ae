"""`pending_alarms` and `advance_time`."""

import functools
import math

import pytest

from raftify_ffi import Datastore, InvalidArgument, Table, Timed, command
from raftify_ffi.testing import advance_time, pending_alarms
from support.replicated.datastores import Pair


class Bell(Datastore, Timed):
    rings: Table[int, str]
    is_broken: bool = False

    @command
    def plan(self, name: str, seconds: float) -> None:
        self.alarms.set(name, seconds)

    def on_alarm(self, name: str) -> None:
        self.rings[self.raft.index] = name
        if name.startswith("every"):
            self.plan(name, float(name.split()[1]))
        if name == "cancels":
            self.alarms.cancel("victim")
        if self.is_broken:
            raise ValueError("broken")


def bell_with(**delays):
    bell = Bell()
    for name, seconds in delays.items():
        bell.plan(name, seconds)
    return bell


def test_alarms_fire_in_order_and_never_early():
    bell = bell_with(late=90, never=math.inf, cancels=10, victim=10, now=-1)
    assert list(pending_alarms(bell).items())[:2] == [("now", 0), ("cancels", 10)]

    advance_time(bell, "1m")
    assert (list(bell.rings.values()), pending_alarms(bell)) == (["now", "cancels"], {"late": 30, "never": math.inf})
    advance_time(bell, 30)
    assert (list(bell.rings.values()), list(pending_alarms(bell))) == (["now", "cancels", "late"], ["never"])


def test_a_repeating_alarm_fires_in_each_period():
    bell = bell_with(**{"every 3600": 3600})
    advance_time(bell, "24h")
    assert (len(bell.rings), pending_alarms(bell)) == (24, {"every 3600": 3600})


def test_an_alarm_that_repeats_without_a_delay_lets_the_time_pass():
    bell = bell_with(**{"every 0": 0})
    advance_time(bell, 0.1)
    assert pending_alarms(bell) == {"every 0": 0}


def test_a_handler_that_raises_is_undone_and_its_alarm_stays_due():
    bell = bell_with(tea=5)
    bell.is_broken = True
    with pytest.raises(ValueError, match="broken"):
        advance_time(bell, 60)
    assert (len(bell.rings), pending_alarms(bell)) == (0, {"tea": 0})

    bell.is_broken = False
    advance_time(bell, 0)
    assert (list(bell.rings.values()), pending_alarms(bell)) == (["tea"], {})


def test_rounding_errors_skip_no_firing():
    class Ticker(Datastore, Timed):
        ticks: int = 0

        def on_alarm(self, name):
            self.ticks += 1
            self.alarms.set(name, 0.1)

    ticker = Ticker()
    ticker.alarms.set("tick", 0.1)
    advance_time(ticker, 0.3)
    assert ticker.ticks == 3


def passed_through(method):
    return functools.wraps(method)(lambda self, name: method(self, name))


@pytest.mark.parametrize("decorator", [lambda method: method, passed_through], ids=["plain", "decorated"])
def test_an_async_handler_fails_and_keeps_its_alarm(decorator):
    class Sleeper(Datastore, Timed):
        @decorator
        async def on_alarm(self, name):
            pass

    sleeper = Sleeper()
    sleeper.alarms.set("wake", 1)
    with pytest.raises(TypeError, match=r"Sleeper\.on_alarm is async"):
        advance_time(sleeper, 1)
    assert pending_alarms(sleeper) == {"wake": 0}


def test_mistakes_are_explained():
    with pytest.raises(InvalidArgument, match="belongs to a node"):
        advance_time(Pair(Bell).state, 1)
    with pytest.raises(InvalidArgument, match="has no alarms"):
        pending_alarms(Bell)
    for seconds in (-1, math.inf, "soon"):
        with pytest.raises(InvalidArgument, match="cannot advance"):
            advance_time(Bell(), seconds)
