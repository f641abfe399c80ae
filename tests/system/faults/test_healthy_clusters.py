"""The rules for overload (S39) and slow leaders (S42) leave a healthy cluster alone."""

from pathlib import Path

import pytest

from support.harness import process_settings
from support.healthy.cells import CELLS, Cell
from support.healthy.trial import Build, run_cell
from support.running.child_environment import environment

#: Long enough for a waiting call to reach its deadline, and for a slow leader to hand over.
GATE_SECONDS = 8
#: Also covers the end of a replay.
DEEP_SECONDS = 11
IN_GATE = ["0ms-busy-followers", "80ms-job"]
#: The profile, with the product's patience for a slow application.
SETTINGS = process_settings(request_timeout=5, hung_program=3)


@pytest.mark.parametrize(
    "cell", [pytest.param(cell, id=cell.name, marks=() if cell.name in IN_GATE else pytest.mark.deep) for cell in CELLS]
)
def test_a_healthy_cluster_is_not_overloaded_and_keeps_its_leader(tmp_path: Path, cell: Cell) -> None:
    seconds = GATE_SECONDS if cell.name in IN_GATE else DEEP_SECONDS
    seen = run_cell(cell, Build(environment=environment(), settings=SETTINGS), tmp_path, seconds)

    problems = []
    if seen.rejected:
        problems.append(f"{len(seen.rejected)} writes were rejected: {seen.rejected[0]}")
    if seen.overload_reports:
        problems.append(f"health reported overload {len(seen.overload_reports)} times: {seen.overload_reports[0]}")
    if seen.elections > cell.allowed_elections:
        problems.append(f"there were {seen.elections} elections, instead of at most {cell.allowed_elections}")
    # A pause of the machine can make a few writes time out.
    if len(seen.other_errors) >= sum(seen.succeeded.values()):
        problems.append(f"most writes failed: {seen.other_errors[:1]}")
    assert not problems, "\n".join(problems)


def test_the_cells_of_the_gate_exist() -> None:
    assert set(IN_GATE) <= {cell.name for cell in CELLS}
