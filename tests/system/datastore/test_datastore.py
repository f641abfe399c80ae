"""A datastore on three processes, compared with plain dicts while its leaders fail."""

import itertools
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftify_ffi import ApplyError, QuotaExceeded, RaftTimeout, Refused
from support.harness import ProcessCluster, free_addrs, peer_list, script
from support.polling import TIMEOUT, eventually
from support.programs.datastore_node import Tracker
from support.running.cli_runner import answer, raftify_cli

QUICK = {"election_tick": 10, "heartbeat_tick": 2}


class Writer:
    """Calls commands on keys of its own, and keeps what their results say in plain dicts."""

    def __init__(self, name, seed):
        self.name = name
        self.random = random.Random(f"{name} {seed}")
        self.tickets = {}
        self.reminders = set()
        self.numbers = []
        self.writes = 0
        self.rejections = 0

    def run(self, client, stop):
        while not stop.is_set():
            try:
                self.step(client, f"{self.name}-{self.random.randrange(12)}")
            except QuotaExceeded:
                self.rejections += 1
            stop.wait(0.005)

    def step(self, client, key):
        known = self.tickets.get(key)
        kind = self.random.choices(["open", "annotate", "close", "remind"], [8, 8, 3, 1])[0]
        if kind == "open" and known:
            return self.expect_rejection(Refused, client, Tracker.open, key, "")
        if kind == "annotate" and not known:
            return self.expect_rejection(ApplyError, client, Tracker.annotate, key)

        if kind == "open":
            self.tickets[key] = client.call(Tracker.open, key, "x" * self.random.choice([1, 300, 5000]))
            self.numbers.append(self.tickets[key].number)
        elif kind == "annotate":
            ticket = self.tickets[key] = client.call(Tracker.annotate, key)
            assert (ticket.id, ticket.notes[:-1]) == (known.id, known.notes)
        elif kind == "close":
            assert client.call(Tracker.close, key) == known
            self.tickets.pop(key, None)
        else:
            name = f"{self.name}-{len(self.reminders)}"
            client.call(Tracker.remind, name, self.random.uniform(0, 0.5))
            self.reminders.add(name)
        self.writes += 1

    def expect_rejection(self, kind, client, *call):
        with pytest.raises(kind) as raised:
            client.call(*call)
        assert (type(raised.value), raised.value.committed) == (kind, False)


def kill_leader(cluster, writers):
    leader = cluster.leader()
    leader.kill()
    leader.start()


def freeze_leader(cluster, writers):
    leader = cluster.leader()
    leader.pause()
    wait_for_writes(writers)
    leader.resume()


def kill_all(cluster, writers):
    cluster.kill()
    cluster.start()


def transfer(cluster, writers):
    cluster.transfer()


def install_snapshot(cluster, writers):
    follower = cluster.followers()[0]
    follower.kill()
    wait_for_writes(writers)
    for node in cluster.running:
        with node.connect() as client:
            client.snapshot()
    follower.start()


def reach_quota(cluster, writers):
    rejections = sum(writer.rejections for writer in writers)
    with cluster.connect(session=True) as client:
        client.set_state_quota(1000)
        eventually("a rejection", lambda: sum(writer.rejections for writer in writers) > rejections + 10)
        client.set_state_quota(None)


def wait_for_writes(writers):
    before = [writer.writes for writer in writers]
    eventually("more writes", lambda: all(writer.writes > count + 5 for writer, count in zip(writers, before)))


def run_with_faults(cluster, writers, faults):
    stop = threading.Event()
    with cluster.connect(session=True) as client, ThreadPoolExecutor(len(writers)) as pool:
        running = [pool.submit(writer.run, client, stop) for writer in writers]
        try:
            wait_for_writes(writers)
            for fault in faults:
                fault(cluster, writers)
                wait_for_writes(writers)
        finally:
            stop.set()
            for future in running:
                future.result(TIMEOUT)


def assert_matches(cluster, writers):
    tickets = {key: ticket for writer in writers for key, ticket in writer.tickets.items()}
    names = {name for writer in writers for name in writer.reminders}
    with cluster.connect(session=True) as client:
        eventually("the alarms", lambda: client.call(Tracker.contents)[1].keys() == names)
        reminders = client.call(Tracker.contents)[1]
        assert not client.verify().differences

    assert all(len(drawn) == 1 for drawn in reminders.values())
    for node in cluster.nodes:
        with node.connect() as client:
            assert client.call(Tracker.contents) == (tickets, reminders, sum(writer.writes for writer in writers))

    numbers = list(itertools.chain.from_iterable(writer.numbers for writer in writers))
    assert len(set(numbers)) == len(numbers)
    assert all(writer.numbers == sorted(writer.numbers) for writer in writers)


def test_acknowledged_results_match_their_rows_after_a_failover(tmp_path):
    writers = [Writer(name, 0) for name in "abc"]
    with ProcessCluster(tmp_path, script("datastore_node.py")) as cluster:
        run_with_faults(cluster, writers, [kill_leader])
        assert_matches(cluster, writers)


@pytest.mark.deep
@pytest.mark.parametrize("seed", [1])
def test_acknowledged_results_match_their_rows_through_faults_and_a_restore(tmp_path, seed):
    writers = [Writer(name, seed) for name in "abcd"]
    faults = [kill_leader, freeze_leader, kill_all, transfer, install_snapshot, reach_quota]
    random.Random(seed).shuffle(faults)

    program = script("datastore_node.py", raft=QUICK, trailing_entries=0)
    with ProcessCluster(tmp_path / "first", program) as cluster:
        run_with_faults(cluster, writers, faults)
        assert_matches(cluster, writers)
        with cluster.connect() as client:
            client.backup(tmp_path / "backup")

    peers = dict(enumerate(free_addrs(3), start=1))
    answer(raftify_cli(tmp_path, "snapshot", "restore", "backup", "--peers", peer_list(peers), "--into", "restored"))
    program = script("datastore_node.py", raft=QUICK, log_dir=str(tmp_path / "restored"))
    with ProcessCluster(tmp_path / "second", program, peers) as cluster:
        run_with_faults(cluster, writers, [kill_leader])
        assert_matches(cluster, writers)


@pytest.mark.deep
def test_a_slow_command_runs_once_and_keeps_its_leader(tmp_path):
    program = script("datastore_node.py", hung_program=3)
    with ProcessCluster(tmp_path, program) as cluster, cluster.connect(session=True) as client:
        leader = cluster.leader()
        term = leader.status().term
        with ThreadPoolExecutor() as pool, leader.connect() as reader:
            slow = pool.submit(client.call, Tracker.dawdle, 12)
            leader.process.wait_for_output("dawdling")
            reader.call(Tracker.contents)  # work that the leader's application does not accept meanwhile
            slow.result(TIMEOUT)

        assert client.call(Tracker.contents)[2] == 1
        assert sum(node.process.text().count("dawdling") for node in cluster.nodes) == 1
        assert cluster.leader().status().term == term
        assert "Tracker.dawdle has blocked node" in leader.status().store_notice
        leader.process.wait_for_output("Tracker.dawdle has blocked node")


@pytest.mark.parametrize("route", ["client", pytest.param("follower", marks=pytest.mark.deep)])
def test_a_stuck_command_is_rejected_and_named_and_blocks_only_its_leader(tmp_path, route):
    with ProcessCluster(tmp_path, script("datastore_node.py", hung_program=3)) as cluster:
        leader, follower = cluster.leader(), cluster.followers()[0]
        with (
            ThreadPoolExecutor() as pool,
            cluster.connect(session=True) if route == "client" else follower.connect() as client,
        ):
            stuck = pool.submit(client.within(5).call, Tracker.dawdle, 10 * TIMEOUT)
            leader.process.wait_for_output("dawdling")
            assert client.call(Tracker.open, "other", "waits behind it").notes == ["waits behind it"]

            with pytest.raises(RaftTimeout, match=r"Tracker\.dawdle was not committed") as raised:
                stuck.result(TIMEOUT)
            assert (raised.value.committed, raised.value.retryable) == (False, False)

        text = f"Tracker.dawdle is stuck, and blocks node {leader.id}"
        follower.process.wait_for_output(text)
        assert text in leader.status().store_alarm
        assert text in raftify_cli(tmp_path, "status", follower.addr).stdout
        assert sum(node.process.text().count("dawdling") for node in cluster.nodes) == 1
