"""The plan fits into every node, and follows the limits that the machine sets."""

from pathlib import Path

import pytest

from raftify_ffi import Config
from raftify_ffi._capacity.host import mapped_limits
from raftify_ffi._capacity.plan import DiskPlan, MemoryPlan
from raftify_ffi._ffi.config import NativeConfig
from raftify_ffi._util.resident_memory import cgroup_limits

MIB = 1 << 20
#: Every MiB up to 20 GiB, where the last share has reached its maximum, and then steps of 1% up to 1 PiB.
SIZES = [*range(256 * MIB, 20 << 30, MIB), *(int((20 << 30) * 1.01**step) for step in range(1100))]


@pytest.mark.parametrize("holds_sql", [False, True], ids=["objects", "SQL"])
def test_the_shares_of_memory_add_up_to_less_than_the_whole(holds_sql):
    previous = {}
    for memory in SIZES:
        shares = MemoryPlan(memory, holds_sql).shares()
        assert sum(shares.values()) < memory
        assert min(shares.values()) > 0
        assert shares.get("state", 0) >= previous.get("state", 0)
        previous = shares


@pytest.mark.parametrize(("memory_mib", "quota_mib"), [(256, 32), (1024, 288), (16_384, 5408)])
def test_the_default_quota_is_that_of_earlier_releases(memory_mib, quota_mib):
    assert MemoryPlan(memory_mib * MIB).state_quota == quota_mib * MIB


@pytest.mark.parametrize("holds_sql", [False, True], ids=["objects", "SQL"])
def test_a_large_node_can_fill_all_its_buffers_at_once(holds_sql):
    plan = MemoryPlan(16 << 30, holds_sql)
    limits = plan.buffer_limits(plan.max_proposal_size)
    assert sorted(limits.values()) == [64 * MIB, 256 * MIB, 256 * MIB, 256 * MIB]
    assert plan.buffers >= sum(limits.values())


def test_from_1_gib_a_burst_can_fill_max_pending_bytes() -> None:
    for plan in (MemoryPlan(memory) for memory in SIZES[::64] if memory >= 1 << 30):
        assert plan.buffers >= plan.buffer_limits(0)["max_pending_bytes"] + 3 * plan.max_proposal_size


def test_the_work_share_holds_a_second_state() -> None:
    assert all(plan.work > plan.state for plan in map(MemoryPlan, SIZES[::64]))


@pytest.mark.parametrize("memory", [MIB, 256 * MIB, 1 << 40])
@pytest.mark.parametrize("max_proposal_size", [1000, 16 * MIB, 1024 * MIB])
def test_the_engine_accepts_the_buffers_for_any_proposal_size(memory, max_proposal_size):
    limits = MemoryPlan(memory).buffer_limits(max_proposal_size)
    limits["max_buffer_bytes"] = MemoryPlan(memory).buffers_for(limits)
    NativeConfig({**Config().settings(), **limits, "max_proposal_size": max_proposal_size})


def test_a_raised_limit_raises_the_total_of_the_buffers():
    plan = MemoryPlan(256 * MIB)
    limits = plan.buffer_limits(plan.max_proposal_size)
    assert plan.buffers_for({**limits, "max_reply_bytes": 1}) == plan.buffers
    assert plan.buffers_for({**limits, "max_pending_bytes": 132 * MIB}) == plan.buffers + 100 * MIB
    NativeConfig({"max_buffer_bytes": plan.buffers_for({**limits, "max_uncommitted_size": 2**64 - 1})})


@pytest.mark.parametrize(
    ("groups", "files", "expected"),
    [
        ("0::/a/b\n", {"a/b/memory.max": "max\n", "a/memory.max": "700\n"}, [700]),
        ("0::/host/only\n", {"memory.max": "900\n", "memory.high": "800\n"}, [900, 800]),
        ("5:cpu:/x\n4:memory:/a\n0::/\n", {"memory/a/memory.limit_in_bytes": "600\n"}, [600]),
        ("4:memory:/task/app\n", {"memory/memory.stat": "rss 5\nhierarchical_memory_limit 500\ntotal_rss 5\n"}, [500]),
        ("0::/\n", {}, []),
    ],
)
def test_cgroup_limits(tmp_path: Path, groups: str, files: dict[str, str], expected: list[int]) -> None:
    for name, text in {"proc/self/cgroup": groups, **{f"sys/fs/cgroup/{one}": files[one] for one in files}}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert list(cgroup_limits(tmp_path)) == expected


@pytest.mark.parametrize("unlimited", [-1, 2**63 - 1], ids=["Linux", "macOS"])
def test_an_unlimited_resource_is_not_a_limit(monkeypatch: pytest.MonkeyPatch, unlimited: int) -> None:
    monkeypatch.setattr("resource.RLIM_INFINITY", unlimited)
    monkeypatch.setattr("resource.getrlimit", lambda _: (unlimited, unlimited))
    assert mapped_limits() == []


def test_the_shares_of_the_disk_add_up_to_less_than_the_whole() -> None:
    for total in (int(256 * MIB * 1.01**step) for step in range(1200)):
        plan = DiskPlan(total)
        assert min(plan.shares().values()) > 0 and sum(plan.shares().values()) < total
        # A VACUUM has the file, a snapshot, its entries and the write-ahead log. It leaves half of the reserve free, and
        # a node that is low on space keeps as much of its older log.
        assert plan.state_quota * 4.1 + plan.reserve < total


@pytest.mark.parametrize("members", [2, 3, 7])
def test_members_on_one_disk_fit_into_it_together(members: int) -> None:
    plan = DiskPlan(members * 256 * MIB, members)
    assert members * (sum(plan.shares().values()) - plan.reserve) + plan.reserve < plan.total


def test_a_large_disk_keeps_the_defaults_of_earlier_releases() -> None:
    plan = DiskPlan(20 << 30)
    assert (plan.state_quota, plan.max_wal_bytes, plan.reserve) == (4 << 30, 1 << 30, 256 * MIB)
