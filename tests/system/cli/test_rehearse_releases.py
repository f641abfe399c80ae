"""`rehearse` without a directory, and with logs that span class versions."""

import json
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Raft, WrongDirectory
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT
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
        await run(tmp_path, old, new, shutdown_snapshot_timeout=0)

    done = rehearse(tmp_path, new, old)
    found = json.loads(done.stdout)
    assert (done.returncode, len(found["unmarked"])) == (1, 2)
    assert all(text in str(caught.value) for text in (*found["unmarked"], found["accept_code"]))
    assert answer(rehearse(tmp_path, new, old, "--accept-code", found["accept_code"]))["unmarked"] == []


async def test_a_forgotten_version_is_blamed_on_the_new_release(load: Load, tmp_path: Path) -> None:
    await run(tmp_path, old := load(PROGRAM), shutdown_snapshot_timeout=0)
    done = rehearse(tmp_path, load(PROGRAM, RESET), old, "node-1")
    assert done.returncode == 1 and "`Counter.reset` was added" in done.stderr


@pytest.mark.parametrize(
    ("first", "snapshot_timeout", "exit_code"),
    [(0, 20, 0), pytest.param(0, 0, 1, marks=pytest.mark.deep), pytest.param(1, 0, 0, marks=pytest.mark.deep)],
)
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


def difference(done: Any) -> dict[str, Any]:
    assert done.returncode == 1, done.stderr
    return dict(json.loads(done.stdout)["difference"])


@pytest.mark.deep
async def test_states_are_compared_although_the_initial_state_was_edited(load: Load, tmp_path: Path) -> None:
    await run(tmp_path, old := load(PROGRAM), shutdown_snapshot_timeout=0)
    initial = {"#more": "def __init__(self) -> None: self.value = 7"}
    assert answer(rehearse(tmp_path, load(PROGRAM, initial), old, "node-1"))["compared_states"]

    new = load(PROGRAM, initial, SECOND, {"@command": "@command(changed=2)", "+= 1": "+= 2"})
    assert "Counter.value is 2 in" in difference(rehearse(tmp_path, new, old, "node-1"))["text"]


@pytest.mark.deep
async def test_a_difference_that_a_later_command_overwrites_is_found(load: Load, tmp_path: Path) -> None:
    old, new = (load(PROGRAM, {"+= 1": f"= 0 if self.value else {value}"}) for value in (1, 2))
    await run(tmp_path, old, old, shutdown_snapshot_timeout=0)
    assert "Counter.value is 2 in" in difference(rehearse(tmp_path, new, old, "node-1"))["text"]


@pytest.mark.deep
async def test_a_snapshot_must_restore_to_the_same_values_under_any_names(load: Load, tmp_path: Path) -> None:
    program = f"""
class Colour(Enum):
    RED = "red"
@dataclass
class Item:
    size: int
    colour: Colour
    #hook
{PROGRAM}
    item: Item
    def __init__(self) -> None: self.item = Item(1, Colour.RED)
"""
    await run(tmp_path, old := load(program), trailing_entries=0, shutdown_snapshot_timeout=TIMEOUT)
    renamed = answer(rehearse(tmp_path, load(program, {"Colour": "Shade", "Item": "Thing"}), old, "node-1"))
    assert renamed["compared_states"]
    assert "no commands to replay" in renamed["notes"][0]

    new = load(program, {"    #hook": "Item.size = property(lambda self: 5, lambda self, size: None)"})
    found = difference(rehearse(tmp_path, new, old, "node-1"))
    assert found["index"] == 0 and "Counter.item.size is 5 in" in found["text"]


@pytest.mark.deep
async def test_states_are_compared_after_a_final_activation(load: Load, tmp_path: Path) -> None:
    old, new = (
        load(PROGRAM, SECOND, {"#more": f"@on_activation(2)\n    def fill(self) -> None: self.value = {value}"})
        for value in (10, 11)
    )
    await run(tmp_path, load(PROGRAM), old, shutdown_snapshot_timeout=0)
    found = difference(rehearse(tmp_path, new, old, "node-1"))
    assert found["command"] == "the activation of a version" and "Counter.value is 11 in" in found["text"]


@pytest.mark.deep
async def test_an_activation_after_the_last_command_counts(load: Load, tmp_path: Path) -> None:
    first = load(PROGRAM)
    second = load(PROGRAM, SECOND, RESET, {"command()": "command(since=2)"})
    await run(tmp_path, first, second, shutdown_snapshot_timeout=0)
    assert "version 2 of the state machine is active" in difference(rehearse(tmp_path, first, second, "node-1"))["text"]


@pytest.mark.parametrize("later_starts", [0, pytest.param(1, marks=pytest.mark.deep)])
async def test_a_node_fault_in_a_logged_activation_is_reported(load: Load, tmp_path: Path, later_starts: int) -> None:
    (needed := tmp_path / "needed").touch()
    hook = f"@on_activation(2)\n    def fill(self) -> None: open({str(needed)!r}).close()"
    second = load(PROGRAM, SECOND, {"#more": hook})
    await run(tmp_path, load(PROGRAM), second, *[second] * later_starts, shutdown_snapshot_timeout=0)
    needed.unlink()

    found = difference(rehearse(tmp_path, second, second, "node-1"))
    assert found["command"] == "the activation of a version"
    assert "a node would stop" in found["text"] and "FileNotFoundError" in found["text"]
