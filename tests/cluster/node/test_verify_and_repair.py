"""Comparing the states of byte stores (S25, state digests) and repairing them (S26, repair), on real nodes."""

import hashlib
import json
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    Applied,
    CheckProgress,
    DigestPart,
    MembershipError,
    RaftServiceClient,
    StateDigest,
    Status,
    Verification,
)
from raftify_ffi.testing import Node
from support.harness import LoopCluster
from support.polling import TIMEOUT, until


class Plain:
    """A key-value store without digests."""

    def __init__(self) -> None:
        self.data: dict[str, str] = {}

    def apply(self, command: bytes, applied: Applied) -> bytes:
        key, value = command.decode().split("=")
        self.data[key] = self.data.get(key, "") + value
        return self.data[key].encode()

    def snapshot(self) -> bytes:
        return json.dumps(self.data).encode()

    def restore(self, snapshot: bytes) -> None:
        self.data = json.loads(snapshot)


class Whole(Plain):
    def state_digest(self) -> bytes:
        return hashlib.sha256(self.snapshot()).digest()


class Sliced(Plain):
    """Hashes one key per slice. The finer slice names the key."""

    def state_digest(self, cursor: bytes) -> StateDigest:
        keys, position = sorted(self.data), int(cursor.lstrip(b"k") or 0)
        key = keys[position] if position < len(keys) else ""
        value = self.data.get(key, "").encode()
        if cursor.startswith(b"k"):
            return StateDigest([DigestPart(f"data[{key!r}]", value)])
        following = b"%d" % (position + 1) if position + 1 < len(keys) else b""
        return StateDigest([DigestPart("data", value, b"k%d" % position)], following, position / max(1, len(keys)))


async def status_when(node: Node[Any], holds: Callable[[Status], object]) -> Status:
    return await until(lambda: node.status, holds)


def differences(status: Status | Verification) -> list[tuple[str, tuple[tuple[int, ...], ...]]]:
    found = status.verification if isinstance(status, Status) else status
    return [(one.label, one.groups) for one in found.differences] if found else []


async def test_a_difference_is_reported_everywhere_and_repaired_from_a_follower_in_the_minority(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with LoopCluster(Sliced, tmp_path, verify_interval=0.05) as cluster:
        for key in "abc":
            await cluster.propose(f"{key}=1".encode())
        await cluster.settle()
        odd = cluster.followers[0]
        others = tuple(node.id for node in cluster.nodes if node is not odd)
        odd.store.data["b"] = "right"
        await cluster.propose(b"c=2")
        for node in cluster.nodes:
            assert differences(await status_when(node, differences)) == [("data['b']", (others, (odd.id,)))]
        errors = [record.getMessage() for record in caplog.records if record.levelno == logging.ERROR]
        assert any("states differ in data['b']" in message for message in errors)

        async with RaftServiceClient.connect(*cluster.addrs.values()) as client:
            repair = await client.repair(odd.id, timeout=TIMEOUT)
        assert (repair.source, repair.waiting_for) == (odd.id, ())
        assert await cluster.propose(b"b=!") == b"right!"
        for node in cluster.nodes:
            status = await status_when(node, lambda status: not differences(status))
            assert status.repair is not None and (status.repair.backup is None) == (node is odd)
            if status.repair.backup is not None:
                assert b'{"a": "1", "b": "1", "c": "12"}' in Path(status.repair.backup).read_bytes()
        await cluster.restart_all()
        await cluster.settle()
        assert [node.store.data["b"] for node in cluster.nodes] == ["right!"] * 3


async def test_verify_checks_an_idle_cluster_afresh_and_lists_who_was_left_out(tmp_path: Path) -> None:
    async with LoopCluster(Whole, tmp_path, verify_interval=0) as cluster:
        await cluster.propose(b"a=1")
        leader, (first, second) = cluster.leader, cluster.followers
        seen: list[CheckProgress] = []
        clean = await first.raft.verify(on_progress=seen.append, timeout=TIMEOUT)
        assert clean.last is not None and (clean.differences, clean.last.compared) == ((), (1, 2, 3))
        leader.store.data["a"] = "2"
        second.store.data["a"] = object()  # type: ignore[assignment]
        found = await first.raft.verify(timeout=TIMEOUT)
        assert differences(found) == [("", tuple((node_id,) for node_id in sorted([leader.id, first.id])))]
        assert found.last is not None and "TypeError" in found.last.skipped[second.id]
        assert second.is_running


async def test_a_member_that_missed_the_alarm_catches_up_only_after_it_has_saved_its_state(tmp_path: Path) -> None:
    async with LoopCluster(Whole, tmp_path, verify_interval=0, trailing_entries=0) as cluster:
        await cluster.propose(b"a=right")
        await cluster.settle()
        leader, away = cluster.leader, cluster.followers[0]
        await away.stop()
        leader.store.data["a"] = "wrong"
        await cluster.propose(b"b=1")
        await leader.raft.snapshot()  # its header has no alarm yet
        assert (await leader.raft.verify(timeout=TIMEOUT)).differences

        (directory,) = tmp_path.rglob(f"node-{away.id}")
        (directory / "backups").write_text("not a directory")
        await away.start(settle=False)
        await status_when(away, lambda status: "cannot be saved as a backup" in (status.error or ""))
        assert away.store.data == {"a": "right"}
        await away.stop()
        (directory / "backups").unlink()
        await away.start()
        await cluster.settle()
        assert away.store.data == {"a": "wrong", "b": "1"}

        assert away.status.verification is not None
        (state,) = away.status.verification.replaced_states
        assert state.source == leader.id and b'{"a": "right"}' in Path(state.backup).read_bytes()
        assert await away.raft.acknowledge_replaced_states() == (state,)
        assert away.status.verification.replaced_states == ()
        assert await away.raft.acknowledge_replaced_states() == ()


@pytest.mark.parametrize("compacted", [False, True])
async def test_a_member_that_returns_later_saves_its_state_and_is_repaired(tmp_path: Path, compacted: bool) -> None:
    async with LoopCluster(Plain, tmp_path, trailing_entries=0 if compacted else 1000) as cluster:
        await cluster.propose(b"a=old")
        await cluster.settle()
        away, source = cluster.followers
        with pytest.raises(MembershipError, match="computes no digest"):
            await source.raft.verify()
        await away.stop()
        await status_when(cluster.leader, lambda status: not status.peers[away.id].connected)
        for node_id, reason in ((away.id, "not connected"), (9, "not a member")):
            with pytest.raises(MembershipError, match=reason):
                await source.raft.repair(node_id)
        source.store.data["a"] = "new"
        repair = await cluster.leader.raft.repair(source.id, timeout=TIMEOUT)
        assert repair.waiting_for == (away.id,)
        await cluster.propose(b"a=!")
        await away.start()
        status = await status_when(away, lambda status: status.repair and status.repair.phase == "done")
        await cluster.settle()
        assert away.store.data == {"a": "new!"}
        assert status.repair is not None and status.repair.backup is not None
        assert b'{"a": "old"}' in Path(status.repair.backup).read_bytes()
