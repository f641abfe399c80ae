"""Restarts the nodes of `bank.py` in a generated order under writes, and then changes its command with downtime."""

import itertools
import json
import os
import random
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from support.harness import ProcessCluster, script
from support.polling import TIMEOUT, eventually
from support.programs import bank
from support.programs.bank import Bank
from support.running import child_environment

WRITERS = 4


class Writers:
    """Threads that write in a session. Each call must succeed, and its result goes into the model."""

    def __init__(self, client):
        self.client = client
        self.receipts = {}
        self.command_seconds = 0.0
        self.note = b""
        self._numbers = itertools.count()
        self._threads = []
        self._is_running = False

    @contextmanager
    def running(self):
        with ThreadPoolExecutor(WRITERS) as pool:
            self._is_running = True
            self._threads = [pool.submit(self._write) for _ in range(WRITERS)]
            try:
                yield
            except BaseException:
                self.client.close()
                raise
            finally:
                self._is_running = False
        for thread in self._threads:
            thread.result()

    def _write(self):
        while self._is_running:
            number = next(self._numbers)
            self.receipts[number] = self.client.call(Bank.withdraw, number, self.command_seconds, self.note)

    def wait_for_writes(self, count):
        goal = len(self.receipts) + count

        def is_reached():
            for thread in self._threads:
                if thread.done():
                    thread.result()
            return len(self.receipts) >= goal

        eventually(f"{count} more writes", is_reached)


def release(environment=None, **variables):
    environment = {**(environment or child_environment.environment()), **variables}
    return script(bank.__file__, environment=environment, shutdown_snapshot_timeout=TIMEOUT)


def ask(node, signal_number, reply):
    node.process.wait_for_output("serving")
    os.kill(node.process.pid, signal_number)
    return node.process.wait_for_output(reply).partition(reply)[2]


def stop_together(nodes):
    for node in nodes:
        node.process.interrupt(signal.SIGTERM)
    assert [node.process.wait() for node in nodes] == [0] * len(nodes)


class Operator:
    def __init__(self, cluster, writers, rng, releases):
        self.cluster = cluster
        self.writers = writers
        self.rng = rng
        self.releases = releases

    def start(self, node):
        """Returns as soon as the node listens, so it may still be catching up during the next step."""
        # Once every member runs the last release, the cluster activates a library format that only it supports.
        is_upgraded = all(one.program is self.releases[-1] for one in self.cluster.nodes)
        node.start(self.releases[-1] if is_upgraded else self.rng.choice(self.releases), settle=False)
        node.status()

    def shuffled_nodes(self):
        return self.rng.sample(self.cluster.nodes, len(self.cluster.nodes))

    def restart_one_by_one(self):
        for node in self.shuffled_nodes():
            node.stop(settle=False)
            self.writers.wait_for_writes(10)
            self.start(node)

    def restart_minority_with_leader(self):
        leader = self.cluster.leader()
        nodes = sorted(self.shuffled_nodes(), key=lambda node: node is not leader)
        minority = nodes[: (len(nodes) - 1) // 2]
        stop_together(minority)
        self.writers.wait_for_writes(10)
        for node in minority:
            self.start(node)

    def keep_member_away(self):
        node = self.rng.choice(self.cluster.nodes)
        node.stop(settle=False)
        self.writers.note = bytes(20_000)
        self.writers.wait_for_writes(150)
        self.writers.note = b""
        self.start(node)

    def let_member_leave(self):
        self.cluster.wait_settled()
        node = self.rng.choice(self.cluster.nodes)
        ask(node, signal.SIGUSR2, "left the cluster")
        node.stop(settle=False)
        self.cluster.forget(node)

    def change_command(self):
        """Stops all nodes in random groups, and starts a majority of them with the new code before the rest."""
        remaining = self.shuffled_nodes()
        while remaining:
            count = self.rng.choice([1, 1, 2, len(remaining)])
            stop_together(remaining[:count])
            del remaining[:count]
        for node in self.cluster.nodes:
            assert "stopping without" not in node.process.text()

        self.releases = [release(**{self.rng.choice(["FEE", "HIDDEN_FEE"]): "1"})]
        nodes = self.shuffled_nodes()
        majority = len(nodes) // 2 + 1
        for group in (nodes[:majority], nodes[majority:]):
            for node in group:
                self.start(node)
            self.writers.wait_for_writes(10)


def check_planned_restarts(directory, seed, size, older_environment=None):
    rng = random.Random(seed)
    releases = [release(older_environment), release()]
    with ProcessCluster(directory, releases[0], size) as cluster, cluster.connect(session=True) as client:
        client.call(Bank.add_ballast, rng.choice([0, 30_000]))
        writers = Writers(client)
        operator = Operator(cluster, writers, rng, releases)
        steps = [operator.restart_one_by_one, operator.restart_minority_with_leader, operator.keep_member_away]
        if size > 3:
            steps.append(operator.let_member_leave)

        with writers.running():
            for step in rng.sample(steps, len(steps)):
                writers.command_seconds = rng.choice([0.001, 0.01])
                step()
            if older_environment:
                # The previous release does not keep the promise about changed commands.
                operator.releases = [release()]
                operator.restart_one_by_one()
            operator.change_command()

        assert {fee for _, fee in writers.receipts.values()} == {0, 1}
        for node in cluster.nodes:
            receipts = json.loads(ask(node, signal.SIGUSR1, "receipts "))
            assert {int(number): tuple(receipt) for number, receipt in receipts.items()} == writers.receipts
            assert node.status().error is None
