"""Alarms whose delay is not a positive, finite number."""

import math
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest

from raftify_ffi import Timed, command
from raftify_ffi._formats import ALARM_DATE_FORMAT, NAN_ALARM_FORMAT
from support.kit.clock import later
from support.replicated.replica import Replica


class Bell(Timed):
    rings: int = 0

    @command
    def arm(self, seconds: float, is_early: bool) -> None:
        set_alarm = self.alarms.set_early if is_early else self.alarms.set
        set_alarm("bell", seconds)

    def on_alarm(self, name: str) -> None:
        self.rings += 1


class AtomicBell(Bell, atomic=True):
    pass


@pytest.mark.parametrize("cls", [Bell, AtomicBell])
@pytest.mark.parametrize("is_early", [False, True])
def test_nan_is_rejected_and_the_previous_alarm_stays(cls: type[Bell], is_early: bool) -> None:
    bell = cls()
    bell.arm(5.0, False)
    with pytest.raises(ValueError, match="nan is not a valid duration for the alarm 'bell'; use a number of seconds"):
        bell.arm(math.nan, is_early)

    later(bell, 4)
    assert bell.rings == 0
    later(bell, 1)
    assert bell.rings == 1


@pytest.mark.parametrize("cls", [Bell, AtomicBell])
@pytest.mark.parametrize("is_early", [False, True])
def test_an_older_entry_with_nan_still_sets_its_alarm(cls: type[Bell], is_early: bool) -> None:
    replica = Replica(cls, format=NAN_ALARM_FORMAT - 1)
    replica.call(cls.arm, math.nan, is_early)
    replica.state.alarms.pass_time(1, 0.0, replica.machine.index)
    assert replica.state.alarms.ringing() == "bell"


def test_the_error_for_a_date_says_what_to_pass_unless_the_entry_is_older() -> None:
    class DatedBell(Bell):
        @command
        def arm_at(self, when: datetime) -> None:
            self.alarms.set_early("bell", when)

    for format, text in ((ALARM_DATE_FORMAT, "takes a duration, not a date"), (ALARM_DATE_FORMAT - 1, r"float\(\)")):
        with pytest.raises(TypeError, match=text):
            Replica(DatedBell, format=format).call(DatedBell.arm_at, datetime(2040, 1, 1, tzinfo=UTC))


def test_a_thread_of_a_command_treats_nan_as_the_entry_does() -> None:
    class ThreadedBell(Bell):
        @command
        def is_nan_accepted(self) -> bool:
            with ThreadPoolExecutor(1) as pool:
                return pool.submit(self.alarms.set, "bell", math.nan).exception() is None

    assert Replica(ThreadedBell, format=NAN_ALARM_FORMAT - 1).call(ThreadedBell.is_nan_accepted)
    assert not Replica(ThreadedBell, format=NAN_ALARM_FORMAT).call(ThreadedBell.is_nan_accepted)


@pytest.mark.parametrize("is_early", [False, True])
@pytest.mark.parametrize(("seconds", "is_due"), [(-math.inf, True), (-5.0, True), (-0.0, True), (math.inf, False)])
async def test_a_negative_delay_is_due_and_an_infinite_one_never_is(
    seconds: float, is_due: bool, is_early: bool
) -> None:
    replica = Replica(Bell, format=NAN_ALARM_FORMAT)
    replica.call(Bell.arm, seconds, is_early)
    await replica.restart()

    replica.state.alarms.pass_time(0, 0.0, replica.machine.index)
    await replica.restart()
    assert replica.state.alarms.ringing() == ("bell" if is_due else None)
