"""A call that reaches another kind of cluster says so."""

import asyncio
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import InvalidArgument, RaftError, RaftServiceClient, Refused, Replicated, command, kit, query
from raftify_ffi.cli._app import execute
from support.harness import one_node


@dataclass
class Tally(Replicated):
    count: int = 0

    @command
    def add(self) -> int:
        self.count += 1
        return self.count

    @query
    def total(self) -> int:
        return self.count


class Acknowledging:
    def apply(self, _: bytes) -> bytes:
        return b"ok"

    def snapshot(self) -> bytes:
        return b""

    def restore(self, _: bytes) -> None:
        pass


async def test_the_kit_and_classes_are_told_that_the_cluster_is_sql(tmp_path: Path, capsys: Any) -> None:
    async with (
        one_node(tmp_path, kit.SqliteStore(tmp_path / "db")) as raft,
        RaftServiceClient.connect(raft.addr) as client,
    ):
        for caller in (client, raft):
            shared = kit.on(caller)
            for call in (
                shared.dict("d").get("key"),
                shared.dict("d").set("key", 1),
                anext(shared.dict("d").watch("key")),
                shared.queue("q").put(1),
                shared.channel("c").publish(1),
                caller.call(Tally.add),
                caller.call(Tally.total),
                anext(caller.watch(Tally.total)),
            ):
                with pytest.raises((Refused, InvalidArgument), match=r"a second cluster .* without --sql") as raised:
                    await call
                assert (raised.value.committed, raised.value.retryable) == (False, False)
        with pytest.raises(Refused, match="no command for an SqliteStore"):
            await client.propose(b"neither")
        for words, advice in [(["get", raft.addr, "d", "k"], "without --sql"), (["query", raft.addr, "q"], "cli sql")]:
            assert await asyncio.to_thread(execute, words) == 4
            assert advice in capsys.readouterr().err


async def test_sql_is_told_that_the_cluster_has_no_database(tmp_path: Path) -> None:
    async with one_node(tmp_path, Tally()) as raft, RaftServiceClient.connect(raft.addr) as client:
        # Until a new cluster has its initial state, it rejects every command for that reason.
        await raft.call(Tally.add)
        db = kit.SqliteStore.on(client)

        async def transaction() -> None:
            async with db.begin() as tx:
                await tx.execute("SELECT 1")

        for call in (
            db.execute("CREATE TABLE t (a)"),
            db.query("SELECT 1"),
            db.query("SELECT 1", level="stale"),
            anext(db.watch("SELECT 1")),
            transaction(),
        ):
            with pytest.raises(Refused, match=r"no SQL database.*serve --sql") as raised:
                await call
            assert (raised.value.code, raised.value.committed) == ("raftify.wrong_call", False)


async def test_a_command_that_a_byte_level_store_has_applied_is_reported_as_committed(tmp_path: Path) -> None:
    async with one_node(tmp_path, Acknowledging()) as raft, RaftServiceClient.connect(raft.addr) as client:
        for call in (client.call(Tally.add), kit.SqliteStore.on(client).execute("CREATE TABLE t (a)")):
            with pytest.raises(RaftError, match="belongs to the right cluster") as raised:
                await call
            assert raised.value.committed
