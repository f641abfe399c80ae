"""Planned restarts of real processes, in generated orders."""

import pytest

from support.faults.planned_restarts import check_planned_restarts


@pytest.mark.parametrize("seed", [1])
@pytest.mark.parametrize("size", [3, pytest.param(5, marks=pytest.mark.deep)])
def test_restarts_fail_no_call_and_new_code_changes_no_acknowledged_result(tmp_path, seed, size):
    check_planned_restarts(tmp_path, seed, size)
