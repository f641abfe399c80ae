"""The keys of tables in the processes of `check`."""

import pytest

from raftify_ffi.testing import check
from support.replicated.table_keys import KEYS, Tickets, TicketStore


@pytest.mark.deep
@pytest.mark.parametrize("cls", [Tickets, TicketStore])
def test_check_accepts_the_keys(cls):
    check(cls, [*((cls.add, key) for key in KEYS[:2]), (cls.page, True)])
