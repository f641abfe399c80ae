"""Careless clients and an operator stop no node that has little memory and a small disk, and no other client.

Each seed draws some of their actions and one full state, and any six consecutive seeds draw them all. Run with `-s` to
see the actions, the errors and the peak memory.
"""

import inspect
import random
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple, TypeVar

import pytest

from raftify_ffi import kit
from support.faults.small_cluster import NAMES_A_WAY_OUT, UNHEALTHY, SmallCluster, rejection_of
from support.faults.steady_clients import SteadyKitClient, SteadySqlClient
from support.polling import TIMEOUT
from support.programs import careless_client, careless_sql_client

pytestmark = [
    pytest.mark.deep,
    pytest.mark.hangs_after(1800),
    pytest.mark.skipif(sys.platform != "linux", reason="the limits need Linux's namespaces and /proc"),
]

T = TypeVar("T")
Step = Callable[[SmallCluster], None]

#: It counts towards the cluster's quota, but belongs to no prefix.
CHANNEL_BUFFER_BYTES = 16 << 20
MANY = 100_000
#: These are no rejections. A client that floods its own connection delays its own calls and renewals, and its waits
#: for a held lock or a closed barrier can then reach their deadline.
DELAYS = ("RaftTimeout", "NoLeader", "LeaseLost", "NotAcquired")
#: The same for SQL: a wait for the write lock, and a statement that is stopped at its deadline.
SQL_DELAYS = re.compile(r"database is locked|deadline|timed out")
HANDLES = (
    *(kit.Barrier, kit.Channel, kit.Counter, kit.Dict, kit.Election, kit.Group, kit.Job, kit.Lease, kit.Limiter),
    *(kit.Partition, kit.Queue, kit.QueueGroup, kit.Set, kit.Shared, kit.Timers),
)
#: An error must have a number and the name of a setting, or say that the limit is fixed.
NAMES_A_LIMIT = re.compile(r"(?s)(?=.*\d).*(\bmax_[a-z_]+|quota|the limit is)")
#: SQL's errors may also name the disk. The last one is SQLite's own.
NAMES_AN_SQL_LIMIT = re.compile(r"(?si).*(\bmax_[a-z_]+|[a-z]_timeout|quota|limit|disk|string or blob too big)")
PIN_THE_WAL = """
import sqlite3, sys
db = sqlite3.connect(f"file:{sys.argv[1]}?mode=ro", uri=True, isolation_level=None, timeout=120)
db.execute("BEGIN")
print("reading", db.execute("SELECT count(*) FROM total").fetchall(), flush=True)
sys.stdin.read()
"""
CHORES: tuple[Step, ...] = (
    SmallCluster.back_up_every_node,
    SmallCluster.catch_up_from_a_snapshot,
    SmallCluster.fill_a_followers_disk,
)
SHORT_DISKS: tuple[Step, ...] = (SmallCluster.fill_the_leaders_disk, SmallCluster.fill_both_followers_disks)


class Plan(NamedTuple):
    memory_mb: int
    disk_mb: int
    #: Two careless clients share these, while the operator does the chores.
    actions: list[str]
    chores: list[Step]
    #: These follow one at a time.
    full_states: list[Step]
    restores: bool


def in_turn(items: Sequence[T], seed: int, count: int = 1) -> list[T]:
    """Consecutive seeds get consecutive items."""
    return [items[(seed * count + offset) % len(items)] for offset in range(count)]


def draw(seed: int, actions: Sequence[str], full_states: Sequence[Step]) -> Plan:
    chance = random.Random(seed)
    drawn = in_turn(actions, seed, 2)
    drawn.append(chance.choice([action for action in actions if action not in drawn]))
    return Plan(
        *chance.choice([(256, 256)] * 4 + [(400, 384)]),
        actions=chance.sample(drawn, len(drawn)),
        chores=chance.sample(CHORES, len(CHORES)),
        full_states=in_turn(full_states, seed) + in_turn(SHORT_DISKS, seed),
        restores=seed % 3 == 0,
    )


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[Path]:
    with TemporaryDirectory(dir=tmp_path) as name:  # pytest would keep the backups
        yield Path(name)


def carry_out(plan: Plan, cluster: SmallCluster, run_client: Callable[[int, list[str]], None]) -> None:
    def operate() -> None:
        for chore in plan.chores:
            print(chore.__name__)
            chore(cluster)

    print(f"{plan.memory_mb} MiB of memory, {plan.disk_mb} MiB of disk, and a quota of {cluster.quota >> 20} MiB")
    clients = (partial(run_client, number, plan.actions[number::2]) for number in range(2))
    cluster.run("careless clients", operate, *clients)
    for state in plan.full_states:
        cluster.run(state.__name__, partial(state, cluster))
    cluster.run("check", cluster.check_every_node)
    if plan.restores:
        cluster.run("restore", cluster.restore)


def rejections(reports: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return [report for report in reports if "error" in report and report["error"] not in DELAYS]


def run_kit_client(cluster: SmallCluster, seed: int, url: str, largest: int, many: int, *actions: str) -> set[str]:
    """Returns the calls that it has made."""
    reports = cluster.run_program("careless_client.py", seed, url, largest, many, *actions)
    assert [error for error in rejections(reports) if not NAMES_A_LIMIT.match(error["message"])] == []
    return set(reports[-1]["called"])


def fill_the_kits_quota(cluster: SmallCluster) -> None:
    with cluster.full():
        print(cluster.fill_quota())
        cluster.back_up()
        cluster.catch_up_from_a_snapshot()
        cluster.steady.delete_added()


def fill_bookkeeping(action: str) -> Step:
    def fill(cluster: SmallCluster) -> None:
        """The client deletes all that it can, so most of the quota must be available afterwards."""
        with cluster.full():
            run_kit_client(cluster, 0, cluster.url(1), 1 << 20, MANY, action)
        for _ in range(40):
            cluster.steady.add(cluster.quota // 64)
        cluster.steady.delete_added()

    fill.__name__ = action
    return fill


def try_kit(directory: Path, seed: int, plan: Plan) -> None:
    with ExitStack() as stack:
        steady = SteadyKitClient()
        cluster = SmallCluster(directory, stack, steady, memory_mb=plan.memory_mb, disk_mb=plan.disk_mb, seed=seed)
        # Without quotas of their own, the careless clients would fill the cluster's, and new jobs would be rejected.
        prefix_quota = (cluster.quota - CHANNEL_BUFFER_BYTES) // 3
        largest = min(cluster.quota // 5, 16 << 20, prefix_quota)

        def run_client(number: int, actions: list[str]) -> None:
            steady.shared.set_prefix_quota(prefix := f"careless{number}", prefix_quota)
            run_kit_client(cluster, seed + number, cluster.url(number + 1, prefix), largest, MANY, *actions)

        carry_out(plan, cluster, run_client)


@pytest.mark.parametrize("seed", [0, 1])
def test_careless_kit_clients_stop_neither_a_node_nor_another_client(directory: Path, seed: int) -> None:
    plan = draw(seed, careless_client.ACTIONS, [*map(fill_bookkeeping, careless_client.BOOKKEEPING)])
    plan.full_states.append(fill_the_kits_quota)
    try_kit(directory, seed, plan)


def test_the_careless_kit_client_makes_every_public_call(directory: Path) -> None:
    methods = (method for handle in HANDLES for method in inspect.getmembers(handle, inspect.iscoroutinefunction))
    public = {method.__qualname__ for name, method in methods if not name.startswith("_")}
    with ExitStack() as stack:
        cluster = SmallCluster(directory, stack, SteadyKitClient(), memory_mb=1024, disk_mb=1024, seed=0)
        called = run_kit_client(cluster, 0, cluster.url(1, "careless"), 128 << 10, 1000, *careless_client.ACTIONS)
    assert public - called == {"Shared.close", "Shared.set_prefix_quota"}


def fill_the_database_and_vacuum(cluster: SmallCluster) -> None:
    with cluster.full():
        print(cluster.fill_quota())
        cluster.back_up()
        cluster.steady.execute("DELETE FROM bulk WHERE id % 4 = 0")  # this frees no whole page
        cluster.steady.execute("VACUUM")
    cluster.steady.delete_added()


def rewrite_a_nearly_full_database(cluster: SmallCluster) -> None:
    """The database stays below its quota, so no write may be rejected."""
    cluster.grow_to(0.9)
    for _ in range(2):
        cluster.steady.rewrite()
        cluster.back_up()
    written = 0
    while written < cluster.disk_bytes // 2:
        written += cluster.steady.rewrite()
    cluster.catch_up_from_a_snapshot()
    cluster.steady.delete_added()


def pin_the_wal(cluster: SmallCluster, node_id: int, *, restart: bool) -> None:
    """Another process keeps a read transaction open on the node's file."""
    reader = cluster.nodes.run_beside(node_id, [sys.executable, "-c", PIN_THE_WAL, f"logs/sql-{node_id}/data.db"])
    reader.wait_for_line("reading")

    def write_until_it_is_reported() -> None:
        for _ in range(2 * cluster.disk_bytes >> 20):
            if message := rejection_of(cluster.steady.rewrite) or cluster.status(node_id).error:
                break
        print(message)
        assert message and NAMES_A_WAY_OUT.search(message), message
        # A node learns the cause only once it has failed to truncate the WAL, which takes seconds after a restart.
        cluster.wait("the cause to be named", lambda: "another process" in str(cluster.status(node_id).store_alarm))

    write_until_it_is_reported()
    if restart:
        cluster.nodes.kill(node_id)
        cluster.nodes.cluster[node_id].start(settle=False)
        write_until_it_is_reported()
        code, report = cluster.health()
        assert code == UNHEALTHY and "another process" in report, report
    reader.kill()


def pin_a_followers_wal(cluster: SmallCluster) -> None:
    pin_the_wal(cluster, cluster.followers()[0], restart=True)
    cluster.wait_for_all_nodes()


def pin_the_leaders_wal(cluster: SmallCluster) -> None:
    with cluster.full():
        pin_the_wal(cluster, cluster.leader(), restart=False)


def read_a_table_in_a_transaction(cluster: SmallCluster) -> None:
    with cluster.steady.db.begin(timeout=TIMEOUT) as transaction:
        rows = transaction.query("SELECT * FROM pages", timeout=TIMEOUT)
        assert transaction.query("SELECT count(*) FROM pages", timeout=TIMEOUT) == [(len(rows),)]


def try_sql(directory: Path, seed: int, plan: Plan) -> None:
    with ExitStack() as stack:
        steady = SteadySqlClient()
        cluster = SmallCluster(directory, stack, steady, memory_mb=plan.memory_mb, disk_mb=plan.disk_mb, seed=seed)

        def run_client(number: int, actions: list[str]) -> None:
            arguments = [2 * seed + number, cluster.url(number + 1), cluster.quota, *actions]
            errors = rejections(cluster.run_program("careless_sql_client.py", *arguments))
            errors = [error for error in errors if not SQL_DELAYS.search(error["message"])]
            assert [error for error in errors if not NAMES_AN_SQL_LIMIT.match(error["message"])] == []

        carry_out(plan, cluster, run_client)


@pytest.mark.parametrize("seed", [0, 1])
def test_careless_sql_clients_stop_neither_a_node_nor_another_client(directory: Path, seed: int) -> None:
    states = (fill_the_database_and_vacuum, pin_a_followers_wal, rewrite_a_nearly_full_database, pin_the_leaders_wal)
    plan = draw(seed, careless_sql_client.ACTIONS, states)
    plan.full_states.append(read_a_table_in_a_transaction)
    try_sql(directory, seed, plan)
