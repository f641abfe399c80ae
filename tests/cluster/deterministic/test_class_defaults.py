"""Defaults in the body of a class."""

import logging

import pytest

from raftify_ffi import ApplyError, InvalidConfig, Raft, Replicated, command
from raftify_ffi._machine import base as machine
from support.harness import one_node
from support.polling import until


class Counter(Replicated):
    value: int = 10
    tags: tuple[str, ...] = ("new",)
    owner: str | None = None

    @command
    def add(self) -> int:
        self.value += 1
        return self.value


class Counters(Counter):
    value = 20
    one: Counter
    many: dict[str, Counter]

    def __init__(self):
        self.one, self.many = Counter(), {}


async def test_they_work_in_classes_subclasses_and_parts(tmp_path):
    for run in (1, 2):
        async with one_node(tmp_path, Counters()) as raft:
            assert await raft.at("many", "a").call(Counter.add) == await raft.at("one").call(Counter.add) == 10 + run
            assert await raft.call(Counters.add) == 20 + run
            await raft.snapshot()


async def test_a_call_that_failed_in_an_older_format_fails_in_the_replay_too(tmp_path, monkeypatch):
    with monkeypatch.context() as older:
        older.setattr(machine, "NEWEST_FORMAT", 4)
        async with one_node(tmp_path, Counters(), shutdown_snapshot_timeout=0) as raft:
            with pytest.raises(ApplyError, match="__init__ does not set it"):
                await raft.at("many", "a").call(Counter.add)
    async with one_node(tmp_path, Counters()) as raft:
        await until(lambda: raft.status.format.active >= 5)
        assert await raft.at("many", "a").call(Counter.add) == 11


def test_a_mutable_default_and_a_logger_are_rejected_with_advice():
    class Shared(Replicated):
        rows: tuple[list[int], ...] = ([],)

    with pytest.raises(InvalidConfig, match="set it in __init__"):
        Raft.build(1, "127.0.0.1:0", Shared())
    for state in (Counter(), Counters()):
        with pytest.raises((InvalidConfig, AttributeError), match="logger, at module level or in a ClassVar"):
            state.log = logging.getLogger()
            Raft.build(1, "127.0.0.1:0", state)
