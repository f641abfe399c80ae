"""Planned restarts in a cluster whose nodes move between the previous release and this one."""

import pytest

from support.compat.older_releases import older_environment
from support.faults.planned_restarts import check_planned_restarts

pytestmark = pytest.mark.deep


@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("size", [3, 5])
def test_restarts_beside_older_nodes_fail_no_call(tmp_path, seed, size):
    check_planned_restarts(tmp_path, seed, size, older_environment())
