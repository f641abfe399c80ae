"""`check` and `rehearse` accept a datastore's commands, which need not be deterministic."""

import asyncio
import warnings
from pathlib import Path

import pytest

from raftify_ffi.testing import check
from support.harness import one_node
from support.programs import datastore_node
from support.programs.datastore_node import Tracker
from support.running.cli_runner import answer, raftify_cli


def test_check_accepts_random_ids_and_the_clock():
    calls = [(Tracker.open, "a", "note"), (Tracker.open, "a", ""), (Tracker.annotate, "a"), (Tracker.remind, "a", 5.0)]
    with warnings.catch_warnings(record=True) as caught:
        check(Tracker, [*calls, (Tracker.contents,)])
    assert caught == []


async def test_rehearse_replays_the_logged_changes(tmp_path):
    async with one_node(tmp_path / "logs", Tracker(), shutdown_snapshot_timeout=0) as raft:
        await raft.call(Tracker.open, "a", "note")
        await raft.call(Tracker.annotate, "a")

    store = f"{datastore_node.__file__}:Tracker"
    report = answer(await asyncio.to_thread(raftify_cli, tmp_path, "rehearse", "logs", "--store", store))
    assert (report["commands"], report["difference"]) == (3, None)


async def test_the_cli_lists_what_each_entry_has_changed(tmp_path):
    async with one_node(tmp_path / "logs", Tracker(), shutdown_snapshot_timeout=0) as raft:
        await raft.call(Tracker.open, "a", "note")

    done = await asyncio.to_thread(raftify_cli, tmp_path, "describe", "logs", "-o", "table", "logs/node-1")
    assert "open (tickets: 1 row; writes)" in done.stdout


@pytest.mark.parametrize(
    ("before", "after", "problem"),
    [("self.writes += 1", "self.writes += 2", ""), ("number: int", "number: str", "number was int, but is now str")],
)
def test_rehearse_reports_only_a_change_of_the_stored_types(tmp_path, before, after, problem):
    source = Path(datastore_node.__file__).read_text()
    for release, text in (("old", source), ("new", source.replace(before, after))):
        (tmp_path / release).mkdir()
        (tmp_path / release / "tracker.py").write_text(text)

    done = raftify_cli(tmp_path, "rehearse", "--store", "new/tracker.py:Tracker", "--against", "old/tracker.py:Tracker")
    assert done.returncode == bool(problem), done.stdout + done.stderr
    assert problem in done.stdout + done.stderr
