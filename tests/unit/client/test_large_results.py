"""Results that clients have not read yet are limited by `max_reply_bytes`."""

import asyncio
from pathlib import Path

import pytest

from raftify_ffi import Config, InvalidConfig, RaftServiceClient, Replicated, ResultLost, command, query
from support.harness import one_node
from support.polling import TIMEOUT, until

LIMIT = 1 << 20


class Source(Replicated):
    commands: int

    def __init__(self) -> None:
        self.commands = 0

    @query
    def read(self, byte: int, size: int) -> bytes:
        return bytes([byte]) * size

    @query
    def news(self) -> bytes:
        return bytes(200_000 * self.commands)

    @command
    def take(self, byte: int, size: int) -> bytes:
        self.commands += 1
        return bytes([byte]) * size


@pytest.mark.parametrize(("calls", "size"), [(60, 100_000), (4, 2 * LIMIT)])
async def test_queries_wait_for_room_and_all_get_their_result(tmp_path: Path, calls: int, size: int) -> None:
    async with one_node(tmp_path, Source(), max_reply_bytes="1MiB") as raft:
        async with RaftServiceClient.connect(raft.addr) as client:
            reads = [client.within(TIMEOUT).call(Source.read, byte, size) for byte in range(calls)]
            assert await asyncio.gather(*reads) == [bytes([byte]) * size for byte in range(calls)]
            replies = await until(lambda: raft.status.replies, lambda replies: replies.size == 0)
        assert (replies.limit, replies.dropped) == (LIMIT, 0)
        assert f'raftify_reply_limit_bytes{{node_id="1"}} {LIMIT}' in raft.metrics()


async def test_watchers_of_one_result_all_get_it(tmp_path: Path) -> None:
    async with (
        one_node(tmp_path, Source(), max_reply_bytes=LIMIT) as raft,
        RaftServiceClient.connect(raft.addr) as client,
    ):
        watches = [client.watch(Source.news) for _ in range(30)]
        assert await asyncio.gather(*map(anext, watches)) == [b""] * 30
        waiting = asyncio.gather(*map(anext, watches))
        await client.within(TIMEOUT).call(Source.take, 0, 0)
        assert await waiting == [bytes(200_000)] * 30


@pytest.mark.parametrize("limit", [LIMIT, 64 * LIMIT])
async def test_a_command_is_applied_once_whether_or_not_its_result_fits(tmp_path: Path, limit: int) -> None:
    source, size = Source(), 300_000
    async with one_node(tmp_path, source, max_reply_bytes=limit) as raft:
        async with RaftServiceClient.connect(raft.addr) as client:
            takes = [client.within(TIMEOUT).call(Source.take, byte, size) for byte in range(30)]
            for byte, result in enumerate(await asyncio.gather(*takes, return_exceptions=True)):
                if isinstance(result, ResultLost):
                    assert (limit, result.committed) == (LIMIT, True)
                    assert f"max_reply_bytes ({LIMIT})" in str(result)
                else:
                    assert result == bytes([byte]) * size
            await until(lambda: raft.status.replies.size == 0)
            assert await client.within(TIMEOUT).call(Source.take, 7, size) == b"\7" * size
        assert source.commands == 31


def test_the_limit_must_be_positive() -> None:
    with pytest.raises(InvalidConfig, match="max_reply_bytes"):
        Config(max_reply_bytes=0)
