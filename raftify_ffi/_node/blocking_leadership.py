"""`BlockingLeadership`: leader-only work on a thread, which cannot be cancelled like a task."""

import time
from collections.abc import Callable
from typing import Final

from .._ffi.durations import Duration
from .._ffi.timeouts import remaining, seconds
from .._model.status import Status

#: This class polls the engine's status, because events would not arrive while a command blocks the node's thread.
_POLL_INTERVAL_S: Final = 0.05


class BlockingLeadership:
    """One term in which a `BlockingRaft` is the leader: `with raft.leadership() as leadership:`.

    Nothing interrupts the block, so check `lost` before each step, and pause with `wait_lost`. Any thread may do that.
    Like `Leadership`, this is not a lock: use `term` as a fencing token.
    """

    def __init__(self, term: int, status: Callable[[], Status]) -> None:
        self._term = term
        self._status = status

    @property
    def term(self) -> int:
        """The number of the term. Later leaders have a higher one."""
        return self._term

    @property
    def lost(self) -> bool:
        """Whether the node has stopped, or is no longer the leader of this term."""
        status = self._status()
        return not status.is_leader or status.term != self._term

    def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Waits up to `timeout` for the loss of leadership, and returns `lost`."""
        limit = seconds(timeout, None)
        begun = time.monotonic()
        while not self.lost:
            left = remaining(limit, begun)
            if left == 0:
                return False
            time.sleep(_POLL_INTERVAL_S if left is None else min(left, _POLL_INTERVAL_S))
        return True

    def __repr__(self) -> str:
        return f"<BlockingLeadership of term {self._term}>"
