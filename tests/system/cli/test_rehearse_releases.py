"""`rehearse` without a directory, and with logs that span class versions."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Raft, WrongDirectory
from support.harness import free_addrs, quick_config
from support.replicated.releases import Load
from support.replicated.releases import load as load
from support.running.cli_runner import answer, raftify_cli

PROGRAM = """
class Counter(Replicated, version=1):
    value: int = 0
    @command
    def add(self) -> None: self.value += 1
    #more
"""
SECOND = {"version=1": "version=2"}
RESET = {"#more": "@command()\n    def reset(self) -> None: self.value = 0"}


def rehearse(directory: Path, new: Any, old: Any, *arguments: str) -> Any:
    options = ["--store", f"{new.__file__}:Counter", "--against", f"{old.__file__}:Counter"]
    return raftify_cli(directory, "rehearse", *options, *arguments)


async def run(directory: Path, *modules: Any, **settings: Any) -> None:
    (addr,) = free_addrs(1)
    for module in modules:
        async with Raft.build(1, addr, module.Counter(), quick_config(directory, **settings)) as raft:
            await raft.call(module.Counter.add)
            await raft.set_version(module.Counter.__raftify__.version)


async def test_rehearse_and_the_node_give_the_same_lines_and_hash(load: Load, tmp_path: Path) -> None:
    old = load(PROGRAM)
    new = load(PROGRAM, {"+= 1": "+= 2"})
    with pytest.raises(WrongDirectory) as caught:
        await run(tmp_path, old, new, changed_code="refuse")

    done = rehearse(tmp_path, new, old)
    found = json.loads(done.stdout)
    assert (done.returncode, len(found["unmarked"])) == (1, 2)
    assert all(text in str(caught.value) for text in (*found["unmarked"], found["accept_code"]))
    assert answer(rehearse(tmp_path, new, old, "--accept-code", found["accept_code"]))["unmarked"] == []


async def test_a_forgotten_version_is_blamed_on_the_new_release(load: Load, tmp_path: Path) -> None:
    await run(tmp_path, old := load(PROGRAM), shutdown_snapshot_timeout=0)
    done = rehearse(tmp_path, load(PROGRAM, RESET), old, "node-1")
    assert done.returncode == 1 and "`Counter.reset` was added" in done.stderr


@pytest.mark.parametrize(("first", "snapshot_timeout", "exit_code"), [(0, 20, 0), (0, 0, 1), (1, 0, 0)])
async def test_a_release_may_lack_the_versions_that_a_node_would_not_replay(
    load: Load, tmp_path: Path, first: int, snapshot_timeout: int, exit_code: int
) -> None:
    releases = [load(PROGRAM), load(PROGRAM, SECOND, RESET, {"command()": "command(since=2)"})]
    await run(tmp_path, *releases[first:], shutdown_snapshot_timeout=snapshot_timeout)
    done = rehearse(tmp_path, load(PROGRAM, SECOND, RESET), releases[1], "node-1")
    assert done.returncode == exit_code, done.stderr


async def test_a_default_may_change_once_a_snapshot_covers_its_activation(load: Load, tmp_path: Path) -> None:
    old, new = (load(PROGRAM, SECOND, {"#more": f"limit: Annotated[int, Since(2)] = {limit}"}) for limit in (5, 9))
    await run(tmp_path, load(PROGRAM), old, old)
    assert answer(rehearse(tmp_path, new, old, "node-1"))["difference"] is None
