"""`check` finds a command whose outcome depends on any clock of the process."""

import datetime
import time

import pytest

from raftify_ffi import Replicated, command
from raftify_ffi.testing import CheckFailed, check

# These classes have mistakes on purpose.
pytestmark = pytest.mark.filterwarnings("ignore::raftify_ffi.testing.CheckWarning")


class Clocks(Replicated):
    @command
    def has_expired(self) -> bool:
        return self.raft.now + 600 < time.time()

    @command
    def is_in_the_future(self, day: datetime.date) -> bool:
        return day > datetime.date.today()

    @command
    def year(self) -> str:
        return time.strftime("%Y")


@pytest.mark.parametrize(
    "call", [(Clocks.has_expired,), (Clocks.is_in_the_future, datetime.date(2090, 1, 1)), (Clocks.year,)], ids=repr
)
@pytest.mark.deep
def test_check_finds_a_comparison_with_the_clock(call: tuple[object, ...]) -> None:
    with pytest.raises(CheckFailed, match=r"in one process, but .* in another"):
        check(Clocks, [call])
