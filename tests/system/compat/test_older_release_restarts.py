"""Planned restarts in a cluster whose nodes move between an earlier release and this one."""

import pytest

from support.compat.older_releases import older_environment
from support.faults.planned_restarts import check_planned_restarts

pytestmark = pytest.mark.deep


@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("commit", ["8c29328", "52cb4bf", "4cbfbb0", "af2421d", "afa13a8"])
def test_restarts_beside_older_nodes_fail_no_call(tmp_path, commit, seed, size):
    check_planned_restarts(tmp_path, seed, size, older_environment(commit))
