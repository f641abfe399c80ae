"""Planned restarts in a cluster whose nodes move between 0.5.0 and this release."""

import pytest
from older_releases import older_environment
from planned_restarts import check_planned_restarts

pytestmark = pytest.mark.deep


@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("size", [3, 5])
def test_restarts_beside_nodes_of_0_5_0_fail_no_call(tmp_path, seed, size):
    check_planned_restarts(tmp_path, seed, size, older_environment("8c29328"))
