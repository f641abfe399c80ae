"""The limits on a write, and the watchdog thread that interrupts SQL when it exceeds one.

The watchdog polls, because a progress handler would take the GIL for every few steps of a statement.
"""

import math
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Final, Protocol

from ..._capacity.plan import DiskPlan, MemoryPlan
from ..._errors import InvalidConfig, Refused
from ..._util.threads import start_daemon

_MIN_HEARTBEAT_TIMEOUT_S: Final = 3.0
_POLL_INTERVAL_S: Final = 0.01
#: The watchdog thread exits after this many polls with nothing to watch.
_MAX_IDLE_POLLS: Final = 20
_MAX_CANCELLED_IDS: Final = 1024
#: SQLite's own limit on the size of a value.
MAX_VALUE_BYTES: Final = 1_000_000_000
DEFAULT_MAX_RESULT_BYTES: Final = 4 << 30
DEADLINE_PASSED: Final = "did not finish before the caller's deadline; pass a larger timeout="


class PlannedSize(int):
    """The default of a setting, which the plan lowers on a small machine."""


DEFAULT_MAX_WAL_BYTES: Final[int] = PlannedSize(1 << 30)
DEFAULT_MAX_WRITE_MEMORY: Final[int] = PlannedSize(256 << 20)
DEFAULT_MAX_POOL_MEMORY: Final[int] = PlannedSize(1 << 60)
#: A smaller pool would be full of the connections of read transactions.
_MIN_POOL_BYTES: Final = 32 << 20


@dataclass(frozen=True)
class WriteLimits:
    """The settings of an `SqliteStore` that limit writes and queries."""

    write_timeout: float
    idle_timeout: float
    max_write_memory: int
    max_write_bytes: int
    max_transaction_size: int
    max_wal_bytes: int
    #: The default also serves the pickles of older releases.
    max_result_bytes: int = DEFAULT_MAX_RESULT_BYTES
    max_pool_memory: int = DEFAULT_MAX_POOL_MEMORY

    def __post_init__(self) -> None:
        for name, value in vars(self).items():
            is_time = name.endswith("timeout")
            if type(value) not in ((int, float) if is_time else (int, PlannedSize)) or not 0 < value < math.inf:
                wanted = "a positive number of seconds" if is_time else "a positive integer, in bytes"
                raise InvalidConfig(f"{name} must be {wanted}, not {value!r}", field=name, value=value)
        if (size := self.max_pool_memory) < _MIN_POOL_BYTES:
            raise InvalidConfig(
                f"max_pool_memory must be at least {_MIN_POOL_BYTES} bytes, not {size}",
                field="max_pool_memory",
                value=size,
            )

    def planned(self, memory: MemoryPlan, disk: DiskPlan) -> WriteLimits:
        """Fits the default sizes to a node. One write may then use half of the pool."""
        pool, write, wal = self.max_pool_memory, self.max_write_memory, self.max_wal_bytes
        pool = memory.sql_pool if isinstance(pool, PlannedSize) else pool
        write = min(int(write), pool // 2) if isinstance(write, PlannedSize) else write
        wal = disk.max_wal_bytes if isinstance(wal, PlannedSize) else wal
        return replace(self, max_pool_memory=pool, max_write_memory=write, max_wal_bytes=wal)

    @cached_property
    def heartbeat_timeout(self) -> float:
        """How many seconds a transaction keeps a contended write lock without any sign of life from its client."""
        return max(self.idle_timeout / 3, _MIN_HEARTBEAT_TIMEOUT_S)

    @cached_property
    def max_value_bytes(self) -> int:
        """The limit for one value or row. SQLite cannot be interrupted while it builds one, and makes a few copies."""
        return min(max(self.max_write_memory // 4, 1 << 20), MAX_VALUE_BYTES)

    @property
    def value_limit(self) -> str:
        return (
            f"a value or row may have {self.max_value_bytes} bytes; store less in one, or raise max_write_memory of "
            "SqliteStore"
        )

    @property
    def pool_is_full(self) -> str:
        return f"was the largest when the node's SQL memory reached max_pool_memory={self.max_pool_memory} bytes"

    def exceeded(self, setting: str) -> str:
        """Describes a write that was stopped by this setting."""
        if setting == "max_pool_memory":
            return f"{self.pool_is_full}; split the work, retry later, or raise that setting of SqliteStore"
        values = {
            "write_timeout": f"{self.write_timeout:g} seconds",
            "max_write_bytes": self.max_write_bytes,
            "max_write_memory": f"{self.max_write_memory} bytes",
        }
        return f"exceeded {setting}={values[setting]}; split the work, or raise that setting of SqliteStore"


class LimitExceeded(Refused):
    """A write was stopped by a limit."""

    def __init__(self, message: str) -> None:
        super().__init__(message, code="sqlite3.OperationalError")


class Interruptible(Protocol):
    def interrupt(self) -> None: ...


class RunningSql:
    """The SQL that runs on one connection during a `with` block. The watchdog never interrupts later statements."""

    #: Why it was interrupted, or an empty string.
    reason = ""

    def __init__(self, watchdog: Watchdog, db: Interruptible, check: Callable[[], str]) -> None:
        self._watchdog, self.db, self.check = watchdog, db, check

    def __enter__(self) -> RunningSql:
        watchdog = self._watchdog
        with watchdog._lock:
            if not watchdog._running:
                start_daemon(watchdog._poll, "raftify-sqlite", awaited=False)
                watchdog._running = True
            watchdog._watches.add(self)
        return self

    def __exit__(self, *_: object) -> None:
        with self._watchdog._lock:
            self._watchdog._watches.discard(self)


class Watchdog:
    """Interrupts connections."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._watches: set[RunningSql] = set()
        self._running = False
        #: The ids of the transactions and queries that were cancelled last. Their SQL may not have started yet.
        self.cancelled: dict[bytes, None] = {}

    def cancel(self, id: bytes) -> None:
        self.cancelled[id] = None
        if len(self.cancelled) > _MAX_CANCELLED_IDS:
            del self.cancelled[next(iter(self.cancelled))]

    def watching(self, db: Interruptible, check: Callable[[], str]) -> RunningSql:
        """Interrupts the statements of a `with` block once `check` returns a reason."""
        return RunningSql(self, db, check)

    def _poll(self) -> None:
        idle_polls = 0
        while True:
            time.sleep(_POLL_INTERVAL_S)
            with self._lock:
                idle_polls = 0 if self._watches else idle_polls + 1
                if idle_polls > _MAX_IDLE_POLLS:
                    self._running = False
                    return
                for watch in self._watches:
                    watch.reason = watch.reason or watch.check()
                    if watch.reason:
                        watch.db.interrupt()
