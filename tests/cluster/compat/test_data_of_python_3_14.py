"""A directory that release 0.9.0 wrote on Python 3.14 opens with `changed_code="refuse"`, however its node was stopped."""

import json
import math

import pytest

from raftify_ffi import Raft, WrongDirectory
from support.compat import directories
from support.compat.older_python import ARCHIVE, PEERS, PORTS
from support.harness import QUICK_ELECTIONS, free_addrs, nodes_at, quick_config
from support.polling import TIMEOUT, until
from support.replicated.releases import edited
from support.replicated.releases import load as load

pytestmark = pytest.mark.xdist_group("recorded members")

RECORDED = {" Ann number=3": 6, " Bob number=4": 24, "  Cy number=5": 120}
NEWER_SYNTAX = {
    "from __future__ import annotations\n": "",
    "from typing import Generic, TypeVar\n": "",
    'T = TypeVar("T")\n': "",
    "Entry(Generic[T])": "Entry[T]",
    "import enum": "lazy import enum",
}
SUMMING = """
import math
class Sums(Replicated):
    total: float = 0.0
    @command
    def add(self) -> None:
        self.total = math.fsum([0.1] * 10)
"""


def unpacked_with(edits, end, tmp_path):
    directory = directories.unpack(ARCHIVE, end, tmp_path)
    source = directory / "release_a.py"
    source.write_text(edited(source.read_text(), edits))
    return directory


@pytest.mark.parametrize("end", ["killed", "stopped"])
@pytest.mark.parametrize("edits", [{}, NEWER_SYNTAX], ids=["unedited", "newer syntax"])
async def test_the_same_commands_start_without_a_report(tmp_path, import_releases, end, edits):
    directory = unpacked_with(edits, end, tmp_path)
    (release,) = import_releases(directory, "a")
    settings = {"changed_code": "refuse", "raft_config": QUICK_ELECTIONS}

    with directories.addresses(ports=PORTS):
        for added in ({}, {"  Di number=1": 1}):
            async with nodes_at(directory / "logs", PEERS, lambda _: release.App(), **settings) as (raft,):
                assert await raft.call(release.App.everything) == RECORDED | added
                await raft.call(release.App.add, "di", 1)
                await raft.verify(timeout=TIMEOUT)
                assert not raft.status.error


async def test_an_edited_command_must_not_replay_the_log(tmp_path, import_releases):
    directory = unpacked_with({"factorial": "isqrt"}, "killed", tmp_path)
    (release,) = import_releases(directory, "a")
    config = quick_config(directory / "logs", changed_code="refuse")

    with directories.addresses(ports=PORTS), pytest.raises(WrongDirectory) as refusal:
        async with Raft.build(1, PEERS[1], release.App(), config, PEERS):
            pass
    assert "In the source, `release_a.App.add` was edited." in str(refusal.value)


@pytest.mark.parametrize("has_checksum", [False, True])
async def test_a_replay_on_another_python_is_reported(tmp_path, load, monkeypatch, has_checksum):
    module = load(SUMMING)
    config = quick_config(tmp_path, raft_config=QUICK_ELECTIONS, shutdown_snapshot_timeout=0)
    (addr,) = free_addrs(1)
    async with Raft.build(1, addr, module.Sums(), config) as raft:
        await raft.call(module.Sums.add)
        if has_checksum:
            await raft.verify(timeout=TIMEOUT)
            await until((tmp_path / "node-1/state-hashes").exists)

    record = tmp_path / "node-1/code.json"
    python = json.loads(record.read_text())["runs"][0]["code"][0]
    record.write_text(record.read_text().replace(python, "an older Python"))
    monkeypatch.setattr(math, "fsum", max)  # as if that Python had another result

    async with Raft.build(1, addr, module.Sums(), config) as raft:
        if has_checksum:
            assert "Python's version differs" in await until(lambda: raft.status.error)
        else:
            assert "their replay is unchecked" in await until(lambda: raft.status.code_notice)
