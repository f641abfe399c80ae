"""Checks that reject a new cluster or a new class version, and only warn an existing cluster."""

import re
from pathlib import Path
from typing import Any

from raftify_ffi import Raft
from support.harness import one_node, quick_config
from support.polling import TIMEOUT
from support.replicated.objects_compatibility import Hall, HallV1, Seat


class LargerHall(Hall, name="Hall", version=3, before=Hall):
    def upgrade(self, old: Hall) -> None:
        self.seats = [*old.seats, Seat(9)]


async def test_pydantic_dataclasses_work_in_a_new_cluster_and_its_later_versions(tmp_path: Path, caplog: Any) -> None:
    async with one_node(tmp_path, Hall()) as raft:
        assert await raft.within(TIMEOUT).call(Hall.book, Seat(1)) == [Seat(1)]
        await raft.snapshot()
    assert re.search(r"WARNING .*Hall\.book\(seat\): Seat is a pydantic dataclass", caplog.text)
    async with Raft.build(1, raft.addr, LargerHall(), quick_config(tmp_path)) as again:
        await again.set_version(3, timeout=TIMEOUT)
        assert await again.within(TIMEOUT).call(LargerHall.book, Seat(2)) == [Seat(1), Seat(9), Seat(2)]


async def test_a_later_version_can_introduce_pydantic_dataclasses(tmp_path: Path) -> None:
    async with one_node(tmp_path, HallV1()) as raft:
        await raft.read(timeout=TIMEOUT)
    async with Raft.build(1, raft.addr, Hall(), quick_config(tmp_path)) as again:
        await again.set_version(2, timeout=TIMEOUT)
        assert (await again.within(TIMEOUT).call(Hall.book, Seat(2)))[-1] == Seat(2)
