"""`check` warns about the commands that it has not checked, because they crashed."""

import warnings

import pytest

from raftify_ffi import Refused, Timed, command, query
from raftify_ffi.testing import CheckWarning, call, check


class Hotel(Timed):
    payments: dict[int, int]

    def __init__(self) -> None:
        super().__init__()
        self.payments = {}

    @command
    def book(self, booking: int) -> None:
        self.payments[booking] = 0

    @command
    def pay(self, booking: int) -> None:
        self.payments[booking] += 1

    @command
    def cancel(self, booking: int) -> None:
        del self.payments[booking]

    @command
    def forget(self, booking: int) -> None:
        del self.payments[booking]  # raftify: ignore[exception]

    @command
    def refund(self) -> None:
        raise Refused("no refunds")

    @query
    def lowest(self) -> int:
        return min(self.payments)

    async def on_alarm(self, name: str) -> None: ...


def test_each_place_gets_one_warning_that_names_a_command_that_never_succeeds() -> None:
    calls = [(Hotel.cancel, 1), (Hotel.book, 1), (Hotel.pay, 2), (Hotel.pay, 3), (Hotel.cancel, 1), call(Hotel.refund)]
    with pytest.warns(CheckWarning) as caught:
        check(Hotel, [*calls, (Hotel.forget, 1)])

    handler, exception, crash = (str(warning.message) for warning in caught)
    assert "Hotel.on_alarm is async" in handler
    assert exception.startswith(f"hotel.cancel(1) raised KeyError: 1 (in {__file__}:")
    assert crash.startswith("no call of Hotel.pay succeeded") and "hotel.pay(2) raised KeyError: 2" in crash
    assert {warning.filename for warning in caught} == {__file__}


@pytest.mark.deep
def test_only_an_error_filter_for_its_own_category_makes_a_warning_fail() -> None:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("error")
        check(Hotel, [(Hotel.cancel, 1)])
        assert [(one.category, one.filename) for one in caught] == [(CheckWarning, __file__)] * 2

        warnings.simplefilter("error", CheckWarning)
        with pytest.raises(CheckWarning):
            check(Hotel, [(Hotel.cancel, 1)])


class Reminders(Timed, atomic=True):
    fired: int = 0

    @command
    def remind(self, name: str) -> None:
        self.alarms.set_early(name, 1.0)

    def on_alarm(self, name: str) -> None:
        self.fired += 1
        raise KeyError(name)


def test_a_failed_alarm_of_an_atomic_class_is_no_partial_change() -> None:
    with pytest.warns(CheckWarning, match="KeyError"):
        check(Reminders, [(Reminders.remind, "ann"), (Reminders.pass_time, 1, 5.0, 2)])
