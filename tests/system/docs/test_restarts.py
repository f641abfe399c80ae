"""Every program of the manual and the examples starts again with the same commands."""

import shlex
import signal
from pathlib import Path
from typing import Any

import pytest

from support.plugins.skips import need
from support.restarts.inventory import RECIPES, SCRIPTS
from support.restarts.recipe import restore_deadlines, running, workspace_with
from support.restarts.scenario import check_restarts, check_waits_alone, stop
from support.running.cli_runner import answer, raftify_cli

pytestmark = pytest.mark.deep


@pytest.mark.parametrize("name", RECIPES)
@pytest.mark.hangs_after(600)
def test_a_cluster_restarts_with_its_data_and_members(name: str, tmp_path: Path) -> None:
    recipe = RECIPES[name]
    for package in recipe.packages:
        pytest.importorskip(package)

    with running(recipe, tmp_path) as nodes:
        check_restarts(nodes, recipe.increment)

        if len(nodes) > 1:
            stop(nodes, signal.SIGKILL)
            restore_deadlines(recipe, nodes[-1].workspace)
            check_waits_alone(nodes[-1])


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_continues_its_cluster_when_it_runs_again(name: str, tmp_path: Path) -> None:
    script = SCRIPTS[name]
    workspace = workspace_with(script.files, tmp_path)

    def run(command: str) -> str:
        done = workspace.run(shlex.join(["sh", "-ec", command]))
        assert done.returncode == 0, done.stderr
        return done.stdout

    def persisted() -> dict[str, Any]:
        (directory,) = tmp_path.glob("*/node-*")
        return answer(raftify_cli(tmp_path, "debug", "persisted", str(directory)))

    if script.build:
        need("cc")
        run(script.build)

    run(script.command)
    before = persisted()
    assert run(script.command) == script.second_output
    after = persisted()

    assert after["identity"] == before["identity"]
    assert after["membership"]["members"] == before["membership"]["members"]
    assert after["last_index"] > before["last_index"]
