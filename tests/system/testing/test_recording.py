"""A recording of a directory needs temporary space."""

import tempfile

import pytest

from raftify_ffi import DiskFull
from raftify_ffi._bridge.recording import recorded
from support.harness import QUICK_ELECTIONS, one_node
from support.state_machines.stores import KeyValue


async def test_a_full_temporary_directory_is_named(tmp_path, small_disks, monkeypatch):
    async with one_node(tmp_path / "data", KeyValue(), raft_config=QUICK_ELECTIONS) as raft:
        await raft.propose_many([b"key=" + b"x" * 500_000] * 4)

    disk = small_disks(1)
    monkeypatch.setattr(tempfile, "tempdir", str(disk))
    with pytest.raises(DiskFull, match="set TMPDIR") as caught, recorded(tmp_path / "data"):
        pass
    assert caught.value.path == str(disk)
