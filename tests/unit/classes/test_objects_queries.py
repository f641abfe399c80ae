"""Queries of a class that do what only commands may."""

import logging
from functools import cached_property
from pathlib import Path

import pytest

from raftify_ffi import InvalidArgument, RaftServiceClient, Replicated, command, query
from support.harness import one_node


class Ticket(Replicated):
    last: int
    seats: dict[str, int]

    def __init__(self) -> None:
        self.last, self.seats = 0, {}

    @command
    def take(self) -> int:
        self.last += 1
        return self.last

    @query
    def draw(self) -> int:
        self.last += 1
        return self.last

    @query
    def seat(self, name: str) -> int:
        return self.seats.setdefault(name, 5)

    @cached_property
    def shown(self) -> str:
        return f"number {self.last}"

    @query
    def show(self) -> str:
        return self.shown

    def plain(self) -> int:
        return self.last


async def test_a_query_that_changes_the_state_is_named_in_the_log(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with one_node(tmp_path, Ticket()) as raft, RaftServiceClient.connect(raft.addr) as client:
        assert await raft.call(Ticket.show) == "number 0"
        assert not caplog.records
        with caplog.at_level(logging.ERROR, "raftify"):
            for _ in range(3):
                await raft.call(Ticket.draw)
                await client.call(Ticket.seat, "ann")
        first, second = caplog.messages
        assert first.startswith("Ticket.draw is a query, but it changed last on this node only")
        assert second.startswith("Ticket.seat is a query, but it changed seats on this node only")


async def test_what_a_query_keeps_for_itself_is_not_the_fault_of_the_next_command(tmp_path: Path) -> None:
    async with one_node(tmp_path, Ticket()) as raft, RaftServiceClient.connect(raft.addr) as client:
        for number, caller in enumerate((raft, client), start=1):
            await caller.call(Ticket.show)
            assert await caller.call(Ticket.take) == number
            assert await caller.call(Ticket.show) == f"number {number}", "nothing old is kept"


async def test_a_method_that_cannot_be_called_is_named_with_the_one_that_can(tmp_path: Path) -> None:
    async with one_node(tmp_path, Ticket()) as raft:
        for wrong in ("take", raft.store.take, Ticket().take):
            with pytest.raises(InvalidArgument, match=r"expected a @command or @query method, .* such as Ticket\.take"):
                await raft.call(wrong)  # type: ignore[arg-type]
        with pytest.raises(InvalidArgument, match=r"'timeout'; to set a timeout, write within\(2\)\.call"):
            await raft.call(Ticket.take, timeout=2)  # type: ignore[call-arg]
        with pytest.raises(InvalidArgument, match="decorate it with @command"):
            await raft.call(Ticket.plain)  # type: ignore[arg-type]
