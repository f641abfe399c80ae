"""Which nodes give way if two releases conflict, against a model of starts, crashes and elections."""

import random

import pytest

from raftify_ffi._checks.releases.cluster_check import ClusterView, Outcome
from raftify_ffi._checks.releases.release import Start


class Cluster:
    """The releases are "old" and "new". Nodes that have started are connected."""

    def __init__(self, size: int) -> None:
        self.voters = set(range(1, size + 1))
        #: The releases with which each node has started, from the one that last passed.
        self.tried = {node: {"old"} for node in self.voters}
        self.running: dict[int, str] = {}
        self.starts: dict[int, Start] = {}
        self.applying: set[int] = set()

    def start(self, node: int, release: str) -> None:
        self.stop(node)
        self.running[node] = release
        self.tried[node].add(release)
        self.starts[node] = Start.ORDINARY if len(self.tried[node]) == 1 else Start.SWITCHED

    def stop(self, node: int) -> None:
        self.running.pop(node, None)
        self.starts.pop(node, None)
        self.applying.discard(node)

    def compare(self, node: int, leader: int) -> None:
        if node not in self.running or node in self.applying:
            return
        release = self.running[node]
        conflicts = {other for other, its in self.running.items() if its != release}
        has_leader = leader in self.running and 2 * len(self.running) > len(self.voters)

        view = ClusterView(node, leader if has_leader else None, self.voters, set(), self.starts, conflicts)
        outcome = view.decide().outcome
        if outcome is Outcome.PASS:
            self.applying.add(node)
            self.tried[node] = {release}
        elif outcome is Outcome.REFUSE:
            self.stop(node)


@pytest.mark.parametrize("size", [1, 2, 3, 4, 5])
def test_two_releases_never_apply_together_and_a_majority_always_starts(size: int) -> None:
    for seed in range(100):
        draws = random.Random(seed)
        cluster = Cluster(size)
        for _ in range(60):
            node = draws.randint(1, size)
            step = draws.choice(["stop", "old", "new", "compare", "compare", "compare"])
            if step == "stop":
                cluster.stop(node)
            elif step == "compare":
                cluster.compare(node, leader=draws.randint(1, size))
            else:
                cluster.start(node, step)
            assert len({cluster.running[one] for one in cluster.applying}) <= 1, seed

        majority = set(draws.sample(sorted(cluster.voters), size // 2 + 1))
        for node in cluster.voters:
            cluster.start(node, "new" if node in majority else "old")
        for leader in (draws.randint(1, size), min(majority)):
            for node in draws.sample(sorted(cluster.voters), size):
                cluster.compare(node, leader)
        assert cluster.applying == set(cluster.running) == majority, seed


@pytest.mark.parametrize("start", list(Start))
def test_a_rolled_back_leader_gets_no_node_refused(start: Start) -> None:
    starts = {1: Start.SWITCHED, 2: start}
    assert ClusterView(2, 1, {1, 2, 3}, set(), starts, {1}).decide() == (Outcome.WAIT, 1)
    starts[3] = Start.ORDINARY
    assert ClusterView(2, 1, {1, 2, 3}, set(), starts, {1}).decide().outcome is not Outcome.REFUSE
    assert ClusterView(1, 1, {1, 2, 3}, set(), starts, {2, 3}).decide().outcome is Outcome.REFUSE


@pytest.mark.parametrize("start", [Start.ORDINARY, Start.EMPTY])
def test_a_majority_does_not_wait_for_a_leader_that_never_gives_way(start: Start) -> None:
    starts = {1: Start.UNCHECKED, 2: start, 3: Start.SWITCHED}
    assert ClusterView(2, 1, {1, 2, 3}, set(), starts, {1}).decide().outcome is Outcome.PASS


def test_a_node_that_reaches_only_its_leader_passes() -> None:
    starts = dict.fromkeys((1, 2), Start.ORDINARY)
    assert ClusterView(2, 1, {1, 2, 3, 4, 5}, set(), starts, set()).decide().outcome is Outcome.PASS
