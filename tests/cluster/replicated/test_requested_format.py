"""A store requests only the library formats that change it."""

import ast
import asyncio
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from unittest.mock import AsyncMock, patch
from zoneinfo import ZoneInfo

import pytest

import raftify_ffi
from raftify_ffi import Closed, Datastore, Raft, RaftTimeout, Replicated, Timed
from raftify_ffi._node.classes import maintenance
from raftify_ffi._replicated import formats
from raftify_ffi._replicated.formats import (
    CLASS_FORMAT,
    NEWEST_FORMAT,
    SQL_FORMAT,
)
from raftify_ffi._replicated.machine import machine
from raftify_ffi._replicated.versions.requested_format import requested_format
from raftify_ffi.kit import SharedState
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT, until
from support.replicated.requested_format import NEXT, Changes, Plain

#: Behaviours that are not worth the ability to roll back, so that only some classes get them.
OPTIONAL = (
    "CARRY_OVER_FORMAT",
    "KEPT_ROWS_FORMAT",
    "ASSIGNED_TABLE_FORMAT",
    "TOUCHED_FIELDS_FORMAT",
    "CLASS_DEFAULT_FORMAT",
    "EXACT_MODEL_FORMAT",
    "EXTRA_TYPES_UPGRADE_FORMAT",
    "HEADROOM_FORMAT",
    "INACTIVE_ROW_FIELD_FORMAT",
    "LINEAR_PATTERN_FORMAT",
    "MIXED_SLOTS_FORMAT",
    "NAN_ALARM_FORMAT",
    "PRICED_MODELS_FORMAT",
    "SHORT_BOUND_FORMAT",
    "STRICT_DURATION_FORMAT",
    "ZONED_ROW_FORMAT",
)
PACKAGE = Path(raftify_ffi.__file__).parent


async def test_class_stays_in_its_format_until_it_has_a_part_that_needs_the_next(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    addr = free_addrs(1)[0]
    for supported, cls, directory, expected in [
        (NEXT, Plain, "plain", CLASS_FORMAT),
        (CLASS_FORMAT, Plain, "plain", CLASS_FORMAT),
        (NEXT, Changes, "changed", NEXT),
    ]:
        monkeypatch.setattr(machine, "NEWEST_FORMAT", supported)
        async with Raft.build(1, addr, cls(), quick_config(tmp_path / directory), {1: addr}) as raft:
            assert await raft.call(cls.format) == expected


class Diary(Replicated):
    pass


class DatedDiary(Replicated, name="Diary", version=2, before=Diary):
    opened: datetime | None

    def __init__(self) -> None:
        self.opened = None

    def upgrade(self, old: Diary) -> None:
        self.opened = datetime(2026, 1, 1, tzinfo=ZoneInfo("Europe/Paris"))


@pytest.mark.parametrize(("first", "expected"), [(Diary, 3), (DatedDiary, 2)])
async def test_an_upgrade_with_times_raises_the_format_only_if_it_is_still_to_come(
    tmp_path: Path, first: type, expected: int
) -> None:
    (addr,) = free_addrs(1)
    async with Raft.build(1, addr, first(), quick_config(tmp_path), peers={1: addr}) as raft:
        await raft.wait_for(ready=True, timeout=TIMEOUT)
        await raft.verify(timeout=TIMEOUT)
        assert raft.status.format.active == 2
    async with Raft.build(1, addr, DatedDiary(), quick_config(tmp_path)) as raft:
        await raft.set_version(2, timeout=TIMEOUT)
        await raft.verify(timeout=TIMEOUT)
        assert (raft.status.format.active, raft.status.versions.refused) == (expected, False)


async def test_a_version_can_be_activated_before_there_is_a_state(tmp_path: Path) -> None:
    (addr,) = free_addrs(1)
    with patch.object(maintenance, "propose_initial_state", AsyncMock()):
        async with Raft.build(1, addr, Diary(), quick_config(tmp_path), peers={1: addr}) as raft:
            await until(lambda: raft.status.cluster)

    async with Raft.build(1, addr, DatedDiary(), quick_config(tmp_path)) as raft:
        await raft.set_version(2, timeout=TIMEOUT)
        assert await raft.read(type) is DatedDiary


async def test_the_version_of_a_new_cluster_can_be_set_from_another_loop(tmp_path: Path) -> None:
    (addr,) = free_addrs(1)
    async with Raft.build(1, addr, DatedDiary(), quick_config(tmp_path), peers={1: addr}) as raft:
        await asyncio.to_thread(lambda: asyncio.run(raft.set_version(2, timeout=TIMEOUT)))
        assert raft.status.versions.in_force == 2


async def test_setting_the_version_of_a_new_cluster_waits_for_its_state(tmp_path: Path) -> None:
    propose = maintenance.propose_initial_state
    may_propose = asyncio.Event()

    async def propose_later(*arguments):
        await may_propose.wait()
        await propose(*arguments)

    (addr,) = free_addrs(1)
    with patch.object(maintenance, "propose_initial_state", propose_later):
        async with Raft.build(1, addr, DatedDiary(), quick_config(tmp_path), peers={1: addr}) as raft:
            try:
                with pytest.raises(RaftTimeout):
                    await raft.set_version(2, timeout=1)
            finally:
                may_propose.set()

            await raft.set_version(2, timeout=TIMEOUT)
            assert raft.stale_read(type) is DatedDiary


async def test_a_timeout_of_set_version_says_what_the_node_waits_for(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(3), 1))
    async with Raft.build(1, peers[1], DatedDiary(), quick_config(tmp_path), peers=peers) as raft:
        with pytest.raises(RaftTimeout, match=r"node 1 was not ready within 0\.5 s: .* is waiting for node 2"):
            await raft.set_version(2, timeout=0.5)


async def test_set_version_can_be_retried_elsewhere_if_the_node_closes_during_its_wait(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(3), 1))
    async with Raft.build(1, peers[1], DatedDiary(), quick_config(tmp_path), peers=peers) as raft:
        waiting = asyncio.create_task(raft.set_version(2, timeout=None))
        with pytest.raises(RaftTimeout):
            await raft.set_version(2, timeout=0.2)  # meanwhile, the first call reaches the engine

    with pytest.raises(Closed, match="use another member") as raised:
        await waiting
    assert raised.value.retryable


def compared_formats(path: Path) -> Iterator[int]:
    """Yields the format in which each branch such as `self.raft._format >= JOB_TABLE_FORMAT` changes sides."""
    for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
        match node:
            case ast.Compare(left, [operator], [ast.Name(name)]) if ast.unparse(left).endswith("format"):
                if name.endswith("_FORMAT") and name not in ("NEWEST_FORMAT", "NO_FORMAT", *OPTIONAL):
                    yield getattr(formats, name) + isinstance(operator, (ast.Gt, ast.LtE))


def test_no_code_depends_on_a_format_that_its_store_does_not_request() -> None:
    class Alarms(Timed):
        pass

    class Rows(Datastore):
        pass

    requests = {
        "_sql": SQL_FORMAT,
        "kit": requested_format(SharedState),
        "_replicated/timed.py": requested_format(Alarms),
        "_replicated/datastore/machine.py": requested_format(Rows),
        "_replicated": CLASS_FORMAT,
    }
    assert max(requests.values()) <= NEWEST_FORMAT
    assert list(compared_formats(PACKAGE / "kit/_common/lengths.py")), "the branches are not recognised"
    for path in (file for folder in ("_sql", "kit", "_replicated") for file in PACKAGE.glob(f"{folder}/**/*.py")):
        requested = next(format for place, format in requests.items() if path.is_relative_to(PACKAGE / place))
        # A branch for a format that does not exist yet is never taken.
        newest = max((format for format in compared_formats(path) if format <= NEWEST_FORMAT), default=1)
        assert newest <= requested, f"{path}: use @changed_in, or see formats.py"
