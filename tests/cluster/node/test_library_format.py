"""The library format (S24) and reserved commands, on real nodes."""

import asyncio
import dataclasses
import json
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    Applied,
    FormatTooNew,
    InitialRole,
    InvalidArgument,
    LibraryFormat,
    MembershipError,
    Peer,
    Raft,
    RaftServiceClient,
    cli_main,
)
from raftify_ffi._apply.byte_store import ByteStore
from raftify_ffi._bridge import recording
from raftify_ffi._model.store_interface import Batch, Store
from raftify_ffi.testing._replay_log import ReplayLog, replay_log
from support.faults.rolling_deploys import load, result_of, three
from support.harness import free_addrs, one_node, quick_config
from support.polling import TIMEOUT, until


class Recorder:
    """Records each command with its library format, and returns the format."""

    adapter = ByteStore

    def __init__(self, format: int, reserved_prefix: bytes = b"", requested: int | None = None) -> None:
        self.format, self.reserved_prefix, self.requested = format, reserved_prefix, requested
        self.commands: list[list[Any]] = []

    def apply(self, command: bytes, applied: Applied) -> bytes:
        self.commands.append([command.decode("latin-1"), applied.format])
        return b"%d" % applied.format

    def snapshot(self) -> bytes:
        return json.dumps(self.commands).encode()

    def restore(self, snapshot: bytes) -> None:
        self.commands = json.loads(snapshot)

    def __raftify_store__(self) -> Store:
        store = self.adapter(self)
        store.format, store.reserved_prefix = self.format, self.reserved_prefix
        store.facts = dataclasses.replace(store.facts, requested_format=self.requested)
        return store


class BatchAdapter(ByteStore):
    async def begin_batch(self, batch: Batch) -> Callable[[bytes], bytes]:
        results = iter([self._apply(*one) for one in batch.commands()])
        return lambda _: next(results)


class BatchRecorder(Recorder):
    """Applies whole batches, as `SqliteStore` does."""

    adapter = BatchAdapter


OLD, NEW = partial(Recorder, 1), partial(Recorder, 2)


async def format_status(raft: Raft[Any], ready: Callable[[LibraryFormat], bool]) -> LibraryFormat:
    return await until(lambda: raft.status.format, lambda format: format is not None and ready(format))


async def recorded(raft: Raft[Recorder]) -> list[list[Any]]:
    return await raft.read(lambda store: list(store.commands))


async def cli(capsys: pytest.CaptureFixture[str], *words: object) -> str:
    capsys.readouterr()
    await asyncio.to_thread(asyncio.run, cli_main(["raftify_cli", *map(str, words)]))
    return capsys.readouterr().out


async def test_new_cluster_applies_its_first_command_in_the_newest_common_format(tmp_path: Path) -> None:
    async with one_node(tmp_path / "single", Recorder(3)) as raft:
        assert await raft.propose(b"") == b"3"
    formats = iter([3, 2, 3])
    async with three(tmp_path / "three", lambda: Recorder(next(formats))) as nodes:
        assert await nodes.rafts[1].propose(b"first") == b"2"
        format = await format_status(nodes.rafts[1], lambda format: format.waiting_for == (2,))
        assert (format.active, format.supported) == (2, {1: 3, 2: 2, 3: 3})


async def test_new_cluster_does_not_wait_for_an_absent_learner_and_rejects_its_older_release(tmp_path: Path) -> None:
    one, two, three = free_addrs(3)
    peers = {1: one, 2: two, 3: Peer(three, InitialRole.LEARNER)}

    def node(node_id: int, store: Recorder) -> Raft[Recorder]:
        return Raft.build(node_id, str(peers[node_id]), store, quick_config(tmp_path), peers)

    async with node(1, NEW()) as first, node(2, NEW()):
        assert await first.propose(b"first") == b"2"
        async with node(3, OLD()) as late:
            while not (reason := late.status.peers[1].refused):
                await asyncio.sleep(0.02)
            assert "uses library format 2, but node 3 only supports format 1; run the same" in reason
            assert late.store.commands == []
        async with node(3, NEW()) as late:
            assert await recorded(late) == [["first", 2]]


async def test_cluster_can_roll_back_from_a_release_whose_newest_format_it_does_not_request(tmp_path: Path) -> None:
    addr = free_addrs(1)[0]
    # The last release does not request format 3 either, but follows a cluster that has it.
    releases = [(3, 2, b"2"), (2, None, b"2"), (3, 2, b"2"), (2, None, b"2"), (3, 3, b"3"), (3, 2, b"3")]
    for supported, requested, expected in releases:
        async with Raft.build(1, addr, Recorder(supported, b"", requested), quick_config(tmp_path), {1: addr}) as raft:
            await raft.propose(b"replayed")
            await format_status(raft, lambda format, least=int(expected): format.active >= least)
            assert await raft.propose(b"") == expected


async def test_rolling_upgrade_under_load_switches_at_one_index(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with three(tmp_path, OLD, trailing_entries=0, snapshot_entries=60) as nodes:
        assert await nodes.rafts[1].propose(b"first") == b"1"
        assert nodes.rafts[1].status.format is None
        async with load(nodes, lambda raft, number: raft.propose(b"%d" % number)) as done:
            for node_id, store in ((1, NEW), (2, NEW), (1, OLD), (3, NEW)):
                raft = await nodes.start(node_id, store)
                assert await result_of(raft, b"mixed") == b"1"
            await format_status(nodes.rafts[3], lambda format: format.waiting_for == (1,))
            for words in (("version", "show"), ("status",)):
                shown = " ".join((await cli(capsys, *words, "-o", "table", nodes.peers[3])).split())
                assert "library format 1 is active; a newer format is waiting for node 1 (needs an upgrade)" in shown
            await format_status(await nodes.start(1, NEW), lambda format: format.active == 2)
            assert await result_of(nodes.rafts[1], b"upgraded") == b"2"
            await nodes.deploy(NEW)
        first, *others = [await recorded(raft) for raft in nodes.rafts.values()]
        assert others == [first, first]
        commands, formats = zip(*first, strict=True)
        assert list(formats) == sorted(formats)
        assert {str(number) for number in done} <= set(commands)


@pytest.mark.parametrize("kind", [Recorder, BatchRecorder])
async def test_replay_rehearse_restore_and_recover_keep_the_format_of_each_command(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], kind: type[Recorder]
) -> None:
    addr = free_addrs(1)[0]
    expected = [["old", 1], ["new", 2]]

    def node(directory: str, format: int) -> Raft[Recorder]:
        config = quick_config(tmp_path / directory, shutdown_snapshot_timeout=0)  # so that the log is replayed
        return Raft.build(1, addr, kind(format), config, {1: addr})

    async with node("source", 1) as raft:
        await raft.propose(b"old")
    async with node("source", 2) as raft:
        await format_status(raft, lambda format: format.active == 2)
        await raft.propose(b"new")
    rehearsed = kind(2)
    with recording.recorded(tmp_path / "source") as log:
        await replay_log(lambda: rehearsed, ReplayLog(log, log.count))
    assert rehearsed.commands == expected
    peers = f"--peers=1={addr}"
    await cli(capsys, "recover", tmp_path / "source" / "node-1", "--into", tmp_path / "recovered", peers, "--yes")
    async with node("source", 2) as raft:
        assert await recorded(raft) == expected
        await cli(capsys, "snapshot", "save", addr, tmp_path / "backup")
    await cli(capsys, "snapshot", "restore", tmp_path / "backup", "--into", tmp_path / "restored", peers)
    for directory in ("source", "recovered", "restored"):
        with pytest.raises(FormatTooNew, match="uses library format 2, but node 1 only supports format 1"):
            async with node(directory, 1) as raft:
                await raft.wait(timeout=TIMEOUT)
        async with node(directory, 2) as raft:
            assert await raft.propose(b"next") == b"2"
            assert await recorded(raft) == [*expected, ["next", 2]]


async def test_node_without_the_active_format_cannot_join(tmp_path: Path) -> None:
    async with one_node(tmp_path, NEW()) as raft:
        await raft.propose(b"first")
        addr = free_addrs(1)[0]
        ticket = await Raft.request_id(addr, raft.addr)
        async with Raft.build(ticket.reserved_id, addr, OLD(), quick_config(tmp_path), {}) as joiner:
            with pytest.raises(MembershipError, match="uses library format 2, but node 2 only supports format 1"):
                await joiner.join(ticket)
        assert (raft.status.voters, raft.status.learners) == ((1,), ())


async def test_only_members_can_propose_reserved_commands(tmp_path: Path) -> None:
    async with three(tmp_path, partial(Recorder, 1, b"\xff\x00")) as nodes:
        for node_id, raft in nodes.rafts.items():
            await raft.propose(b"\xff\x00member")
            for session in (False, True):
                async with RaftServiceClient.connect(nodes.peers[node_id], session=session) as client:
                    for call in (partial(client.propose, b"\xff\x00x"), partial(client.propose_many, [b"\xff\x00"])):
                        with pytest.raises(InvalidArgument, match="reserved for cluster members") as caught:
                            await call()
                        assert caught.value.committed is False
                    await client.propose(b"\xff")
        assert [command for command, _ in await recorded(nodes.rafts[1])] == ["\xff\x00member", "\xff", "\xff"] * 3
