"""A client that writes continuously, so that the page can show when the cluster is unavailable."""

import threading
import time
from collections import deque
from typing import Final, NamedTuple

from raftify_ffi import Closed

from ._cluster import Cluster, Reign
from ._node import Board

#: The minimum interval between writes, in seconds.
WRITE_INTERVAL_S: Final = 0.05
#: The chart shows an outage if a write takes longer than this many seconds during a leader change.
MIN_OUTAGE_S: Final = 0.3
#: The demo notices a new leader within this many seconds of its election.
MAX_REPORT_DELAY_S: Final = 0.5
#: The length of the latency history, in seconds.
HISTORY_S: Final = 60.0


class Answer(NamedTuple):
    #: When the write was acknowledged, from `time.monotonic`.
    time: float
    #: The write's latency, in seconds.
    took: float


class Writer:
    """Sends one write at a time. Detects lost writes by comparing the replicated counter with the number
    of acknowledged writes."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.answers: deque[Answer] = deque(maxlen=int(HISTORY_S / WRITE_INTERVAL_S))
        self.answered = 0
        self.lost = 0
        #: When the write in flight started.
        self.since = time.monotonic()
        #: The slowest write during each recent leader change, by the term of the new leader.
        self.pauses: deque[tuple[int, Answer]] = deque(maxlen=50)
        self._measured: Reign | None = None

    def start(self) -> None:
        threading.Thread(target=self._write, daemon=True).start()

    def look(self) -> None:
        """Measures the pause of a leader change, once the write that waited for it has finished."""
        *earlier, reign = self._cluster.reigns
        if not reign.leader or reign is self._measured or self.since < reign.time:
            return
        self._measured = reign
        during = [one for one in list(self.answers) if -MAX_REPORT_DELAY_S < one.time - reign.time < one.took]
        if during and any(one.leader for one in earlier):
            slowest = max(during, key=lambda one: one.took)
            self.pauses.append((reign.term, slowest))
            self._cluster.tell(f"writes paused for {slowest.took * 1000:,.0f} ms")

    def _write(self) -> None:
        while True:
            begun = self.since = time.monotonic()
            try:
                # There is no deadline. If the leader fails, the client retries the command, and the
                # cluster applies it only once.
                counted = self._cluster.client.within(None).call(Board.write)
            except Closed:
                return
            now = time.monotonic()
            if self.answered:  # skip the first write, whose latency includes the cluster's bootstrap
                self.answers.append(Answer(now, now - begun))
            self.answered += 1
            self.lost = max(0, self.answered - counted)
            # Write immediately when a node dies. A failover could otherwise pass unseen between two writes.
            if self._cluster.exited.wait(max(0.0, begun + WRITE_INTERVAL_S - now)):
                self._cluster.exited.clear()
