"""`Raft.build_blocking`."""

import json
import pickle
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from raftify_ffi import (
    BlockingRaft,
    Closed,
    DirectoryInUse,
    InvalidArgument,
    LeadershipLost,
    PresentState,
    Raft,
    RaftTimeout,
    Replicated,
    Role,
    RoleChanged,
    command,
    kit,
    query,
)
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT

NODES = []


class Total(Replicated):
    value: int = 0

    @command
    def add(self, amount: int) -> int:
        self.value += amount
        return self.value

    @query
    def get(self) -> int:
        return self.value

    @command
    def call_in_command(self) -> None:
        NODES.pop().call(Total.add, 1)

    @query
    def call_in_query(self) -> None:
        NODES.pop().call(Total.add, 1)


def start(directory, store=None):
    return Raft.build_blocking(1, "127.0.0.1:0", store or Total(), config=quick_config(directory))


def test_it_has_the_calls_of_a_client(tmp_path):
    with start(tmp_path) as raft, raft.watch(Total.get) as totals:
        assert raft.within(TIMEOUT).call(Total.add, 2) == next(totals) == raft.read(lambda total: total.value) == 2
        assert raft.status.is_leader and len(repr(raft.status)) < 100
        assert json.loads(raft.get_peers(timeout=TIMEOUT))["peers"] == {"1": raft.addr}
        assert raft.reserve_id(timeout=TIMEOUT).reserved_id == 2
        assert raft.backup(tmp_path / "backup").size > 0
        assert not raft.verify().differences
        with pytest.raises(TypeError, match="connect_blocking"):
            pickle.dumps(raft)
        with pytest.raises(DirectoryInUse):
            start(tmp_path)
    raft.close()
    raft.wait()
    assert raft.status.role is Role.STOPPED and not raft.status.is_leader
    with pytest.raises(Closed, match="node 1 is closed"):
        raft.call(Total.get)


@pytest.mark.parametrize("method", [Total.call_in_command, Total.call_in_query])
def test_a_call_from_inside_the_node_raises(tmp_path, method):
    with start(tmp_path) as raft:
        NODES.append(raft)
        with pytest.raises(Exception, match="would deadlock"):
            raft.call(method)
        assert raft.call(Total.get) == 0
        raft.read(lambda _: raft.close())
        raft.wait()
        assert raft.status.role is Role.STOPPED


async def test_async_code_is_told_to_use_build(tmp_path):
    with pytest.raises(InvalidArgument, match=r"async with Raft\.build"):
        start(tmp_path)


def test_the_kit_and_sql_work_on_it_and_leave_it_running(tmp_path):
    with start(tmp_path / "kit", kit.SharedState()) as raft:
        with kit.on(raft) as shared, shared.lock("report"):
            shared.dict("d").set("k", 1)
        with kit.on(raft) as shared:
            assert shared.dict("d").get("k") == 1
    with start(tmp_path, kit.SqliteStore(tmp_path / "data.db")) as raft:
        db = kit.SqliteStore.on(raft)
        with db.begin() as transaction:
            transaction.execute("CREATE TABLE t AS SELECT 7")
        assert db.query("SELECT * FROM t") == [(7,)]


@pytest.mark.parametrize("seed", range(1))
def test_three_nodes_agree_with_a_counter_across_restarts(tmp_path, seed):
    rng, peers, expected = random.Random(seed), dict(enumerate(free_addrs(3), 1)), 0
    with ExitStack() as stack, ThreadPoolExecutor(3) as pool:

        def started(node_id):
            return stack.enter_context(
                Raft.build_blocking(node_id, peers[node_id], Total(), quick_config(tmp_path), peers)
            )

        nodes = {node_id: started(node_id) for node_id in peers}
        for _ in range(6):
            results = pool.map(lambda raft: raft.call(Total.add, 1), rng.choices(list(nodes.values()), k=9))
            assert sorted(results) == list(range(expected + 1, expected + 10))
            expected, node_id = expected + 9, rng.choice(list(peers))
            if rng.random() < 0.3:
                nodes[node_id].snapshot()
            else:
                nodes[node_id].close()
                nodes[node_id] = started(node_id)
            nodes[node_id].wait_for(ready=True)
            assert nodes[node_id].call(Total.get) == expected


@contextmanager
def blocked(raft):
    """Keeps the node's thread busy."""
    has_begun = threading.Event()
    may_end = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(raft.stale_read, lambda _: has_begun.set() or may_end.wait())
        try:
            assert has_begun.wait(TIMEOUT)
            yield
        finally:
            may_end.set()


def test_probes_and_metrics_answer_while_its_thread_is_blocked_and_after_it_has_stopped(tmp_path):
    with start(tmp_path) as raft:
        assert raft.readyz(timeout=TIMEOUT) == (200, "ok")
        with raft.leadership() as leadership, blocked(raft):
            status, text = raft.readyz(timeout=0)
            assert status == 503 and "is blocked" in text
            assert raft.healthz() == (200, "ok")
            assert "raftify_is_leader" in raft.metrics()
            assert not leadership.wait_lost("10ms")
        assert raft.readyz(timeout=TIMEOUT) == (200, "ok")
    assert raft.is_finished() and raft.readyz()[0] == raft.healthz()[0] == 503


def test_it_reads_locally_and_changes_its_settings(tmp_path):
    with start(tmp_path) as raft:
        assert raft.within(session=False).call(Total.add, 3) == raft.stale_read(lambda total: total.value) == 3
        raft.reconfigure(quick_config(tmp_path, snapshot_entries=77))
        assert raft.config.snapshot_entries == 77


def test_leadership_stays_lost_when_the_node_wins_a_later_term(tmp_path):
    with start(tmp_path) as raft, ExitStack() as block:
        first = block.enter_context(raft.leadership())
        assert first.term == raft.status.term and not first.lost
        raft.step_down()
        assert first.wait_lost(TIMEOUT)
        with raft.leadership() as second:
            assert second.term > first.term and first.lost
        with pytest.raises(LeadershipLost):
            block.close()


def test_closing_the_node_ends_its_leadership_and_its_events(tmp_path):
    with ThreadPoolExecutor(2) as pool, start(tmp_path) as raft:
        with raft.leadership() as leadership:
            waiting = pool.submit(leadership.wait_lost)
        events = raft.events()
        assert isinstance(next(events), PresentState)
        reading = pool.submit(list, events)
        raft.close()
        assert waiting.result(TIMEOUT) and reading.exception(TIMEOUT) is None
        with pytest.raises(Closed), raft.leadership():
            pass


def test_events_resume_after_a_timeout(tmp_path):
    with start(tmp_path) as raft:
        term = raft.wait_for(ready=True).term
        with raft.events(timeout=0.01) as events:
            with pytest.raises(RaftTimeout):
                list(events)
            raft.step_down()
            later = iter(lambda: events.next(TIMEOUT), None)
            assert any(isinstance(event, RoleChanged) and event.term > term for event in later)


def test_it_joins_a_cluster_and_leaves_it(tmp_path):
    (addr,) = free_addrs(1)
    with start(tmp_path) as first:
        first.call(Total.add, 5)
        ticket = BlockingRaft.request_id(addr, first.addr, timeout=TIMEOUT)
        with Raft.build_blocking(ticket.reserved_id, addr, Total(), quick_config(tmp_path)) as second:
            with pytest.raises(RaftTimeout), second.leadership(timeout=0.01):
                pass
            second.join(ticket)
            assert (second.node_id, second.call(Total.get)) == (2, 5)
            assert second.readyz(timeout=TIMEOUT) == (200, "ok")
            second.leave()
            status, text = second.readyz()
            assert status == 503 and "removed from" in text
        assert first.call(Total.add, 1) == 6


def test_closing_with_a_timeout_of_zero_skips_the_final_snapshot(tmp_path):
    with Raft.build_blocking(1, "127.0.0.1:0", Total(), quick_config(tmp_path, shutdown_snapshot_timeout=60)) as raft:
        raft.call(Total.add, 1)
        with pytest.raises(InvalidArgument):
            raft.close(timeout=-1)
        raft.close(timeout=0)
    assert raft.is_finished() and not list(tmp_path.glob("node-1/snapshots/*.snapshot"))
