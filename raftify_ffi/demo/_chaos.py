"""The "Random faults" switch: injects or repairs a fault every few seconds."""

import random
import time
from typing import Final

from ._cluster import Cluster
from ._process import NodeProcess

#: The minimum and maximum delay between steps, in seconds.
DELAY_RANGE_S: Final = (2.0, 4.0)


class Chaos:
    """Kills, pauses and isolates nodes at random, but always leaves a majority available."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._next = 0.0
        self.is_on = False

    def switch(self, on: bool) -> None:
        self._cluster.tell("random faults are on" if on else "random faults are off")
        self.is_on = on
        if not on:
            for node in self._cluster.nodes:
                self._mend(node)

    def look(self) -> None:
        """Injects or repairs one fault if a step is due. The main loop polls this method."""
        cluster = self._cluster
        if not self.is_on or time.monotonic() < self._next or any(node.state == "starting" for node in cluster.nodes):
            return
        self._next = time.monotonic() + random.uniform(*DELAY_RANGE_S)
        whole = [node for node in cluster.nodes if cluster.is_whole(node)]
        broken = [node for node in cluster.nodes if node not in whole]
        if whole and len(broken) < (len(cluster.nodes) - 1) // 2:
            # Pick the leader at least half of the time, because that triggers an election.
            node = random.choice([random.choice(whole), cluster.leader or whole[0]])
            random.choice([cluster.kill, cluster.pause, cluster.cut])(node)
        elif broken:
            self._mend(random.choice(broken))

    def _mend(self, node: NodeProcess) -> None:
        if node.state == "ended":
            self._cluster.start_again(node)
        if node.state == "silent":
            self._cluster.resume(node)
        self._cluster.mend(node)
