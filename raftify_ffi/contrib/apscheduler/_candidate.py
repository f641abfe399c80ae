"""A scheduler's part in the election of the one that runs jobs."""

import logging
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from ... import BlockingWatch, RaftError, kit

RETRY_DELAY_S: Final = 1.0
#: How long a leader that stops waits for the release of its lease. After that, the lease expires.
_RELEASE_TIMEOUT_S: Final = 5.0


class Candidate:
    """Stands for election on a thread until `stop`. As the leader, it calls `wake` once, and whenever `key` changes
    or the cluster's state is replaced."""

    def __init__(
        self, url: str, name: str, ttl: float, key: str, wake: Callable[[], None], logger: logging.Logger
    ) -> None:
        self._joined_at, self._ttl = time.time(), ttl
        self._has_predecessor = False
        # The connection is its own, because closing it is what interrupts the wait for the election.
        self._shared = kit.connect_blocking(url, allow_in_event_loop=True)
        self._election = self._shared.with_headroom().election(name, ttl=ttl)
        self._name, self._key, self._wake, self._logger = name, key, wake, logger
        self._stopped = threading.Event()
        self._term: tuple[kit.Held, BlockingWatch[Any]] | None = None
        self._thread = threading.Thread(target=self._run, name="raftify-apscheduler", daemon=True)
        self._thread.start()

    @property
    def is_leader(self) -> bool:
        """Checks the lease against the clock, so it is correct even directly after the process was suspended."""
        term = self._term
        return term is not None and not term[0].lost

    @property
    def responsible_since(self) -> float:
        """The time from which no run may be lost. A leader that this candidate found may have been dead for its `ttl`."""
        return self._joined_at - self._ttl if self._has_predecessor else self._joined_at

    def stop(self) -> None:
        self._stopped.set()
        if (term := self._term) is not None:
            term[1].close()
            self._thread.join(_RELEASE_TIMEOUT_S)
        self._shared.close()

    def _run(self) -> None:
        while not self._stopped.is_set():
            try:
                self._lead()
            except Exception as error:
                if not self._stopped.is_set():
                    text = "This scheduler is on standby, and will rejoin the election: %s"
                    self._logger.warning(text, error, exc_info=not isinstance(error, RaftError))
                    self._stopped.wait(RETRY_DELAY_S)

    def _lead(self) -> None:
        if self._election.leader() is not None:
            self._has_predecessor = True

        with self._shared.dict(self._name)._signals(self._key) as changes:
            held = self._election.acquire(on_lost=changes.close)
            self._term = held, changes
            try:
                self._logger.info("This scheduler was elected to run the jobs (term %d)", held.token)
                with suppress(StopIteration):
                    while not self._stopped.is_set():
                        next(changes)
                        self._wake()
            finally:
                self._term = None
                self._election.release(held)
