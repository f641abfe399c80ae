"""Decides when a further query may start beside slow ones. It has no I/O and no clock.

Threads that compete for the GIL finish no more queries, but each of them slows down the event loop, and commands wait
for all of them. `benches/slow_queries.py` measures the difference.

The limit is an estimate from the last slow query. If it is too high, the node is as slow as without a limit. If it is
too low, each further thread starts `_MAX_DELAY_S` late.
"""

from typing import Final

#: A query that has run for this long no longer keeps others from using the remaining threads.
_MAX_DELAY_S: Final = 0.25
#: The pause between two slow batches of reruns. A call needs several iterations of the event loop to reach the queue.
_RERUN_REST_S: Final = 0.002
#: A batch was computing, rather than sleeping, if it used this much CPU time and its process this many cores.
_MIN_COMPUTING_S: Final = 0.002
_MIN_COMPUTING_CORES: Final = 0.2
#: Threads that together use no more than this many cores leave the GIL free enough for the event loop.
_UNCONTENDED_CORES: Final = 0.5


class ThreadLimit:
    """Keeps a backlog on the threads that help, and runs a series of computing reruns one at a time."""

    def __init__(self, max_threads: int) -> None:
        self._max_threads = max_threads
        self.useful_threads = max_threads
        #: How many slow reruns have started since a fast one ended.
        self._slow_reruns = 0
        #: No rerun may start before this time.
        self.reruns_resume_at = 0.0

    def slow_query_ended(self, seconds: float, thread_cpu: float, process_cpu: float) -> None:
        """Estimates the useful threads from the wall and CPU time of a slow query."""
        if thread_cpu < _MIN_COMPUTING_S or process_cpu <= _MIN_COMPUTING_CORES * seconds:
            self.useful_threads = self._max_threads
            return

        threads_for_busy_cores = round(process_cpu / seconds) + 1
        uncontended_threads = int(_UNCONTENDED_CORES * seconds / thread_cpu)
        self.useful_threads = min(max(threads_for_busy_cores, uncontended_threads), self._max_threads)

    def backlog_resumes_at(self, slow_since: list[float]) -> float:
        """Returns when a backlog may use a further thread, given when each running query turned out to be slow."""
        if self.useful_threads == self._max_threads or len(slow_since) < self.useful_threads:
            return 0.0
        return sorted(slow_since)[-self.useful_threads] + _MAX_DELAY_S

    def rerun_is_slow(self, now: float) -> None:
        self._slow_reruns += 1
        self.reruns_resume_at = now + _RERUN_REST_S
        if self.useful_threads < min(self._slow_reruns, self._max_threads):
            self.reruns_resume_at = now + _MAX_DELAY_S

    def slow_rerun_ended(self, now: float) -> None:
        self.reruns_resume_at = now + _RERUN_REST_S

    def fast_rerun_ended(self) -> None:
        self._slow_reruns = 0
