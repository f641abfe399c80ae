"""The state machines of docs/bytes-and-c.md, as written: each alone with a clock of the test, and in a
node that is killed and comes back."""

import json
import textwrap
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from raftify_ffi import Applied, ApplyError, Raft, Refused
from raftify_ffi.testing import RaftClusters
from support.harness import free_addrs, one_node, quick_config
from support.locations import ROOT
from support.running.doc_examples import blocks
from support.running.source_modules import module_of

# The guide's store keeps its connection for the life of the process, which Python warns about.
pytestmark = pytest.mark.filterwarnings("ignore:unclosed database:ResourceWarning")

BLOCKS = [
    *blocks(ROOT / "docs" / "bytes-and-c.md"),
    *blocks(ROOT / "docs" / "guides" / "byte-stores.md"),
    *blocks(ROOT / "examples" / "byte-stores.md"),
]
GUIDE = [block for block in BLOCKS if block.language == "py"]


@pytest.fixture
def saved(tmp_path: Path) -> dict[str, ModuleType]:
    """Loads the programs of the guide as modules, under the names that the guide gives them."""
    modules = {}
    for block in GUIDE:
        word, _, name = block.directive.partition(" ")
        if word == "save":
            modules[name] = module_of(tmp_path / name, block.text)
    assert list(modules) == ["dictionary.py", "disk_store.py", "stock.py", "locks.py", "jobs.py"]
    return modules


def told(command: list[Any]) -> bytes:
    return json.dumps(command).encode()


def copy_of(store: Any) -> Any:
    copy = type(store)()
    copy.restore(store.snapshot())
    return copy


def test_a_lock_is_held_by_one_until_it_is_released_or_its_time_is_over(saved: dict[str, ModuleType]) -> None:
    locks = saved["locks.py"].Locks()
    story: list[tuple[int, list[Any], Any]] = [
        (0, ["acquire", "printer", "a", 30], 101),
        (1, ["acquire", "printer", "b", 30], None),
        (1, ["acquire", "scanner", "b", 30], 103),
        (20, ["acquire", "printer", "a", 30], 101),  # renewed, with the same token
        (49, ["acquire", "printer", "b", 30], None),
        (49, ["release", "printer", "b", 0], None),
        (50, ["acquire", "printer", "b", 30], 107),
        (51, ["acquire", "printer", "a", 30], None),
        (52, ["release", "printer", "b", 0], 107),
        (52, ["acquire", "printer", "a", 30], 110),
        (90, ["release", "printer", "a", 0], 111),  # it was over already
    ]
    for index, (when, command, answer) in enumerate(story, start=101):
        assert json.loads(locks.apply(told(command), Applied(index, 1, when))) == answer, command
        locks = copy_of(locks)
    with pytest.raises(Refused, match="neither"):
        locks.apply(told(["steal", "scanner", "b", 0]), Applied(200, 1, 91))


def test_a_job_goes_to_one_worker_at_a_time_until_it_is_done(saved: dict[str, ModuleType]) -> None:
    jobs = saved["jobs.py"].Jobs()
    story: list[tuple[int, list[Any], Any]] = [
        (0, ["put", "first"], 1),
        (0, ["put", "second"], 2),
        (0, ["take", 60], [1, "first"]),
        (1, ["take", 60], [2, "second"]),
        (2, ["take", 60], None),
        (60, ["take", 60], [1, "first"]),  # who had it is gone
        (61, ["done", 1], True),
        (61, ["done", 1], False),
        (62, ["take", 60], [2, "second"]),
    ]
    for index, (when, command, answer) in enumerate(story, start=1):
        assert json.loads(jobs.apply(told(command), Applied(index, 1, when))) == answer, command
        jobs = copy_of(jobs)


@pytest.mark.parametrize(
    ("name", "kind"),
    [("dictionary.py", "Dictionary"), ("locks.py", "Locks"), ("jobs.py", "Jobs")],
)
async def test_what_the_guide_shows_beside_a_store_runs_with_it(
    tmp_path: Path, saved: dict[str, ModuleType], name: str, kind: str, capsys: pytest.CaptureFixture[str]
) -> None:
    (shown,) = [block.text for block in GUIDE if block.directive == f"with {name}"]
    names: dict[str, Any] = {"json": json}
    exec(f"async def shown(raft):\n{textwrap.indent(shown, '    ')}", names)
    async with one_node(tmp_path, getattr(saved[name], kind)()) as raft:
        await names["shown"](raft)
        await names["shown"](raft)
    assert capsys.readouterr().out.split() == (["resize", "cat.jpg"] * 2 if name == "jobs.py" else [])


async def test_a_new_version_holds_from_its_entry_on_also_in_a_replay(
    tmp_path: Path, saved: dict[str, ModuleType]
) -> None:
    new_stock = saved["stock.py"].Stock

    class Before(new_stock):  # type: ignore[misc, valid-type]
        applies_versions = None

    async with one_node(tmp_path, Before()) as raft:
        await raft.propose(told(["add", "pears", 1]))
    async with one_node(tmp_path, new_stock()) as raft:
        for version in (1, 2):
            await raft.set_version(version)
            outcomes = await raft.propose_many(
                [told(["add", "apples", 1]), told(["take", "apples", 3]), told(["forget", "apples", 0])],
                return_exceptions=True,
            )
            refused = [isinstance(outcome, ApplyError) for outcome in outcomes]
            assert refused == ([False, False, True] if version == 1 else [False, True, False])
    async with one_node(tmp_path, new_stock()) as raft:
        assert await raft.read(lambda stock: stock.counts) == {"pears": 1}


def rows(table: Any) -> dict[str, Any]:
    return {key: json.loads(value) for key, value in table.db.execute("SELECT key, value FROM data")}


async def test_a_state_on_disk_hears_each_command_once_and_joins_by_snapshot(
    tmp_path: Path, saved: dict[str, ModuleType]
) -> None:
    new_table = saved["disk_store.py"].DiskStore
    table = new_table(str(tmp_path / "1.sqlite"))
    async with one_node(tmp_path, table, snapshot_entries=0, trailing_entries=0) as raft:
        await raft.propose_many([told([f"k{number}", number]) for number in range(100)])
        with pytest.raises(ApplyError):
            await raft.propose(b"not json")
        await raft.propose(told(["ünï\ncode", {"a": [1, None]}]))
        expected = {**{f"k{number}": number for number in range(100)}, "ünï\ncode": {"a": [1, None]}}
        assert await raft.read(rows) == expected
        await raft.snapshot()
        await raft.propose(told(["k0", "later"]))
    table.db.close()
    # The node comes back with its own file, and needs only the entries that it may have missed.
    heard: list[bytes] = []

    class Hearing(new_table):  # type: ignore[misc, valid-type]
        def apply(self, command: bytes, applied: Applied) -> None:
            heard.append(command)
            super().apply(command, applied)

        def restore(self, snapshot: bytes) -> None:
            raise AssertionError("the log reaches back to its index")

    again = Hearing(str(tmp_path / "1.sqlite"))
    async with one_node(tmp_path, again) as raft:
        assert await raft.read(rows) == {**expected, "k0": "later"}
        assert heard == []
        # The log begins behind the snapshot, so a new member gets the snapshot and the entries
        # after it.
        fresh = new_table(str(tmp_path / "2.sqlite"))
        member = await Raft.join_cluster(free_addrs(1)[0], fresh, quick_config(tmp_path), seeds=[raft.addr])
        assert await member.read(rows) == {**expected, "k0": "later"}
        assert fresh.applied_index() > 0
        await member.close()


async def test_a_snapshot_of_a_state_on_disk_is_of_one_moment(tmp_path: Path, saved: dict[str, ModuleType]) -> None:
    table = saved["disk_store.py"].DiskStore(str(tmp_path / "t.sqlite"))
    table.apply(told(["a", 1]), Applied(5, 1, 0.0))
    chunks = table.snapshot()
    table.apply(told(["a", 2]), Applied(6, 1, 0.0))
    other = saved["disk_store.py"].DiskStore(str(tmp_path / "other.sqlite"))
    other.restore(b"".join(chunks))
    assert (rows(other), other.applied_index()) == ({"a": 1}, 5)


async def test_a_full_or_broken_database_stops_its_node_alone(
    tmp_path: Path, saved: dict[str, ModuleType], raft_cluster: RaftClusters
) -> None:
    cluster = await raft_cluster(lambda node_id: saved["disk_store.py"].DiskStore(str(tmp_path / f"{node_id}.sqlite")))
    await cluster.propose(told(["a", 1]))
    broken = cluster.followers[0]
    broken.store.db.execute("PRAGMA query_only = ON")
    await cluster.propose(told(["a", 2]))
    with pytest.raises(Exception, match="readonly"):
        await broken.raft.wait()
    assert await cluster.read(rows) == {"a": 2}
    await broken.start()
    assert await cluster.states_equal()


def test_the_disk_store_runs_on_a_blocking_node(saved: dict[str, ModuleType], tmp_path: Path) -> None:
    store = saved["disk_store.py"].DiskStore(str(tmp_path / "state.db"))
    with Raft.build_blocking(1, "127.0.0.1:0", store, quick_config(tmp_path)) as raft:
        raft.propose(told(["a", 1]))
        assert raft.snapshot().index >= raft.read(lambda store: store.applied_index()) > 0
    store.db.close()
