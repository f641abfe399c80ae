"""Coordination primitives: distributed locks, leader election, job queues, timers, dicts, channels and rate limits.

```python
async with kit.connect("10.0.0.1:7001", "10.0.0.2:7001") as shared:
    async with shared.lock("report") as token:
        ...
```

Each primitive is a state machine, such as `Leases`, with handles that call it, such as `Lease`. `SharedState`
contains all of them, and you can also use each as a field of your own `Replicated` class. `SqliteStore`, the
replicated SQLite database, is a separate store.
"""

from typing import TYPE_CHECKING, Final

from .._util.lazy_exports import export_lazily

if TYPE_CHECKING:
    from .._sql.client.database import BlockingDatabase, Database
    from .._sql.client.transactions import BlockingSqlTransaction, SqlTransaction
    from .._sql.format import Rows
    from .._sql.store import SqliteStore
    from ._blocking_shared import BlockingShared, connect_blocking
    from ._channels.handles import BlockingChannel, Channel, Subscription
    from ._channels.state import Channels
    from ._common.errors import LeaseLost, MessagesMissed, NotAcquired, QueueEmpty, WrongType
    from ._connect import Shared, connect
    from ._counters import BlockingCounter, Counter, Counters
    from ._dicts.blocking import BlockingDict, BlockingTransaction
    from ._dicts.handles import BeginAgain, Dict, Transaction
    from ._dicts.state import Dicts
    from ._leases.blocking import (
        BlockingBarrier,
        BlockingElection,
        BlockingGroup,
        BlockingLease,
        BlockingReadWriteLock,
    )
    from ._leases.handles import Barrier, Election, Group, Lease, ReadWriteLock
    from ._leases.held import Held
    from ._leases.partition import Partition
    from ._leases.state import Leases
    from ._limiters.handles import BlockingLimiter, Limiter
    from ._limiters.state import Limits
    from ._on import on
    from ._queues.blocking import BlockingJob, BlockingQueue, BlockingQueueGroup, BlockingTimers
    from ._queues.handles import JobInfo, Queue, QueueGroup
    from ._queues.jobs import Job
    from ._queues.messages import QueueStats, Receipt
    from ._queues.state import Queues
    from ._queues.timer_handles import TimerInfo, Timers
    from ._sets import BlockingSet, Set, Sets
    from ._shared import SharedState

#: The same imports, which run when a name is first used.
_EXPORTS: Final = {
    "_blocking_shared": ("BlockingShared", "connect_blocking"),
    "_channels.handles": ("BlockingChannel", "Channel", "Subscription"),
    "_channels.state": ("Channels",),
    "_common.errors": ("LeaseLost", "MessagesMissed", "NotAcquired", "QueueEmpty", "WrongType"),
    "_connect": ("Shared", "connect"),
    "_counters": ("BlockingCounter", "Counter", "Counters"),
    "_dicts.blocking": ("BlockingDict", "BlockingTransaction"),
    "_dicts.handles": ("BeginAgain", "Dict", "Transaction"),
    "_dicts.state": ("Dicts",),
    "_leases.blocking": (
        "BlockingBarrier",
        "BlockingElection",
        "BlockingGroup",
        "BlockingLease",
        "BlockingReadWriteLock",
    ),
    "_leases.handles": ("Barrier", "Election", "Group", "Lease", "ReadWriteLock"),
    "_leases.held": ("Held",),
    "_leases.partition": ("Partition",),
    "_leases.state": ("Leases",),
    "_limiters.handles": ("BlockingLimiter", "Limiter"),
    "_limiters.state": ("Limits",),
    "_on": ("on",),
    "_queues.blocking": ("BlockingJob", "BlockingQueue", "BlockingQueueGroup", "BlockingTimers"),
    "_queues.handles": ("JobInfo", "Queue", "QueueGroup"),
    "_queues.jobs": ("Job",),
    "_queues.messages": ("QueueStats", "Receipt"),
    "_queues.state": ("Queues",),
    "_queues.timer_handles": ("TimerInfo", "Timers"),
    "_sets": ("BlockingSet", "Set", "Sets"),
    "_shared": ("SharedState",),
    "._sql.client.database": ("BlockingDatabase", "Database"),
    "._sql.format": ("Rows",),
    "._sql.store": ("SqliteStore",),
    "._sql.client.transactions": ("BlockingSqlTransaction", "SqlTransaction"),
}

export_lazily(__name__, _EXPORTS)

__all__ = [
    "Barrier",
    "BeginAgain",
    "BlockingBarrier",
    "BlockingChannel",
    "BlockingCounter",
    "BlockingDatabase",
    "BlockingDict",
    "BlockingElection",
    "BlockingGroup",
    "BlockingJob",
    "BlockingLease",
    "BlockingLimiter",
    "BlockingQueue",
    "BlockingQueueGroup",
    "BlockingReadWriteLock",
    "BlockingSet",
    "BlockingShared",
    "BlockingSqlTransaction",
    "BlockingTimers",
    "BlockingTransaction",
    "Channel",
    "Channels",
    "Counter",
    "Counters",
    "Database",
    "Dict",
    "Dicts",
    "Election",
    "Group",
    "Held",
    "Job",
    "JobInfo",
    "Lease",
    "LeaseLost",
    "Leases",
    "Limiter",
    "Limits",
    "MessagesMissed",
    "NotAcquired",
    "Partition",
    "Queue",
    "QueueEmpty",
    "QueueGroup",
    "QueueStats",
    "Queues",
    "ReadWriteLock",
    "Receipt",
    "Rows",
    "Set",
    "Sets",
    "Shared",
    "SharedState",
    "SqlTransaction",
    "SqliteStore",
    "Subscription",
    "TimerInfo",
    "Timers",
    "Transaction",
    "WrongType",
    "connect",
    "connect_blocking",
    "on",
]
