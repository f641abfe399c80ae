"""`RaftServiceClient.connect(…, session=True)`: a proposal is applied once, however often it has to
be sent, and is answered with the result of that one time."""

from pathlib import Path

import pytest

from raftify_ffi import ApplyError, ConnectionFailed, InvalidConfig, RaftServiceClient, RaftTimeout
from support.faults.lossy_link import behind_a_lossy_way


async def test_a_command_whose_answer_is_lost_counts_once_and_is_answered(tmp_path: Path, log_engine: str) -> None:
    async with behind_a_lossy_way(tmp_path, log_engine=log_engine) as (client, store, way):
        assert await client.propose(b"add") == b"1"
        for number in range(2, 12):
            way.lose(1)
            assert int(await client.propose(b"add")) == number == store.sum
        way.lose(1)
        with pytest.raises(ApplyError, match="at 12") as raised:
            await client.propose(b"raise")
        assert (raised.value.committed, store.sum) == (True, 12)


async def test_without_a_session_it_is_not_sent_again(tmp_path: Path) -> None:
    async with behind_a_lossy_way(tmp_path, session=False) as (client, store, way):
        assert await client.propose(b"add") == b"1"
        way.lose(1)
        with pytest.raises(ConnectionFailed) as failed:
            await client.propose(b"add")
        assert (failed.value.committed, store.sum) == (None, 2)
        assert await client.propose(b"add") == b"3"


async def test_a_session_says_what_is_known_at_its_deadline(tmp_path: Path) -> None:
    async with behind_a_lossy_way(tmp_path) as (client, store, way):
        await client.propose(b"add")
        way.lose(1, shut=True)
        with pytest.raises(RaftTimeout) as late:
            await client.propose(b"add", timeout=3)
        assert (late.value.committed, late.value.retryable) == (None, False)
        way.open()
        # The command was done, and is not done again.
        assert (await client.propose(b"add"), store.sum) == (b"3", 3)


async def test_what_is_no_flag_is_refused() -> None:
    with pytest.raises(InvalidConfig, match="session"):
        RaftServiceClient.connect("127.0.0.1:1", session=1)  # type: ignore[arg-type]
