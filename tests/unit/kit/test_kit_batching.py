"""Calls of many tasks that are made at the same time and go as one (`raftify_ffi/_calls/batcher.py`)."""

import asyncio
from typing import Any

import pytest

from raftify_ffi import InvalidArgument, ProposalTooLarge, RaftError, kit
from raftify_ffi._calls import batcher as batching
from raftify_ffi._calls.batcher import AbandonedBatches, Batcher, Traffic
from raftify_ffi.kit import SharedState
from raftify_ffi.testing import RaftClusters


async def test_tasks_that_set_the_same_key_get_versions_of_their_own(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.connect(*cluster.addrs.values()) as shared:
        await shared.dict("theme").set("colour", None)  # the first call of a client may take longer
        versions = await asyncio.gather(*(shared.dict("theme").set("colour", number) for number in range(50)))
        assert sorted(set(versions)) == versions, "they come in the order in which they were set"
        entry = await shared.dict("theme").entry("colour")
        assert entry is not None and versions.index(entry.version) == entry.value


async def test_a_write_that_is_refused_fails_for_its_own_caller_alone(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1, max_proposal_size=10_000)
    async with kit.connect(*cluster.addrs.values()) as shared:
        theme = shared.dict("theme")
        for _ in range(2):
            found = await asyncio.gather(
                theme.set("small", 1),
                theme.set("large", "x" * 20_000),
                theme.set("late", 1, ttl=-1),
                *(theme.set(f"half {number}", "x" * 6_000) for number in range(3)),
                return_exceptions=True,
            )
            assert [type(one) for one in found] == [int, ProposalTooLarge, InvalidArgument, int, int, int]
        assert set(await theme.contents()) == {"small", "half 0", "half 1", "half 2"}


async def test_large_values_that_are_read_at_once_come_in_several_answers(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.connect(*cluster.addrs.values()) as shared:
        pictures = shared.dict("pictures")
        for number in range(5):
            await pictures.set(str(number), bytes([number]) * 700_000)
        for _ in range(2):
            found = await asyncio.gather(*(pictures.get(str(number)) for number in range(5)))
            assert [(one[0], len(one)) for one in found] == [(number, 700_000) for number in range(5)]


class Asked:
    """Questions that are answered when the test says so."""

    def __init__(self) -> None:
        self.calls: list[list[str]] = []
        self.goes_on = asyncio.Event()
        self.cancelled = 0
        self.error: Exception | None = None

    async def __call__(self, questions: list[str]) -> list[str]:
        self.calls.append(questions)
        await asyncio.sleep(0)
        try:
            await self.goes_on.wait()
        except asyncio.CancelledError:
            self.cancelled += 1
            raise
        if self.error is not None and len(questions) > 1:
            raise self.error
        return [question.upper() for question in questions]


async def ended(*tasks: asyncio.Task[Any]) -> list[Any]:
    return await asyncio.gather(*tasks, return_exceptions=True)


async def test_a_common_call_goes_on_until_its_last_caller_has_given_up() -> None:
    asked = Asked()
    batcher = Batcher(asked, Traffic(AbandonedBatches()))
    one, two, three, four = [asyncio.create_task(batcher.ask(name)) for name in "abcd"]
    await asyncio.sleep(0)
    two.cancel()  # before it was sent
    await asyncio.sleep(0.01)
    assert asked.calls == [["a"], ["c", "d"]]
    three.cancel()
    await asyncio.sleep(0.01)
    assert asked.cancelled == 0
    four.cancel()
    await asyncio.sleep(0.01)
    assert asked.cancelled == 1
    asked.goes_on.set()
    assert await one == "A"
    assert {type(error) for error in await ended(two, three, four)} == {asyncio.CancelledError}


async def test_a_few_questions_wait_for_many_and_go_with_those_that_follow(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batching, "_MAX_BATCH_DELAY_S", 1000.0)
    asked = Asked()
    batcher = Batcher(asked, Traffic(AbandonedBatches()))

    async def twice() -> list[str]:
        return [await batcher.ask("many"), await batcher.ask("again")]

    asked.goes_on.set()
    await asyncio.gather(*(twice() for _ in range(20)))
    asked.goes_on.clear()
    asked.calls.clear()
    many = [asyncio.create_task(twice()) for _ in range(20)]
    await asyncio.sleep(0.01)
    late = asyncio.create_task(batcher.ask("late"))
    await asyncio.sleep(0.01)
    assert [len(call) for call in asked.calls] == [20]
    asked.goes_on.set()
    assert await late == "LATE"
    assert await asyncio.gather(*many) == [["MANY", "AGAIN"]] * 20
    assert [len(call) for call in asked.calls] == [20, 21]
    # Nobody waits for long, and reads do not wait at all.
    asked.goes_on.clear()
    monkeypatch.setattr(batching, "_MAX_BATCH_DELAY_S", 0.0)
    for traffic in (Traffic(AbandonedBatches()), Traffic(None)):
        batcher, before = Batcher(asked, traffic), len(asked.calls)
        many = [asyncio.create_task(batcher.ask("many")) for _ in range(21)]
        await asyncio.sleep(0.01)
        few = asyncio.create_task(batcher.ask("few"))
        while len(asked.calls) < before + 3:
            await asyncio.sleep(0.001)
        asked.goes_on.set()
        await asyncio.gather(few, *many)
        asked.goes_on.clear()


async def test_an_outcome_that_nobody_knows_is_told_to_all_and_nothing_is_sent_again() -> None:
    asked = Asked()
    asked.goes_on.set()
    asked.error = RaftError("lost", committed=None)
    batcher = Batcher(asked, Traffic(AbandonedBatches()))
    errors = await ended(*(asyncio.create_task(batcher.ask(name)) for name in "abc"))
    assert errors[0] == "A" and [error.committed for error in errors[1:]] == [None, None]
    assert errors[1] is not errors[2] and len(asked.calls) == 2
