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

lazy from .._sql.client.database import BlockingDatabase, Database
lazy from .._sql.client.transactions import BlockingSqlTransaction, SqlTransaction
lazy from .._sql.format import Rows
lazy from .._sql.store import SqliteStore
lazy from ._blocking_shared import BlockingShared, connect_blocking
lazy from ._channels.handles import BlockingChannel, Channel, Subscription
lazy from ._channels.state import Channels
lazy from ._common.errors import LeaseLost, MessagesMissed, NotAcquired, QueueEmpty, WrongType
lazy from ._connect import Shared, connect
lazy from ._counters import BlockingCounter, Counter, Counters
lazy from ._dicts.blocking import BlockingDict, BlockingTransaction
lazy from ._dicts.handles import BeginAgain, Dict, Transaction
lazy from ._dicts.state import Dicts
lazy from ._leases.blocking import (
    BlockingBarrier,
    BlockingElection,
    BlockingGroup,
    BlockingLease,
    BlockingReadWriteLock,
)
lazy from ._leases.handles import Barrier, Election, Group, Lease, ReadWriteLock
lazy from ._leases.held import Held
lazy from ._leases.partition import Partition
lazy from ._leases.state import Leases
lazy from ._limiters.handles import BlockingLimiter, Limiter
lazy from ._limiters.state import Limits
lazy from ._on import on
lazy from ._queues.blocking import BlockingJob, BlockingQueue, BlockingQueueGroup, BlockingTimers
lazy from ._queues.handles import JobInfo, Queue, QueueGroup
lazy from ._queues.jobs import Job
lazy from ._queues.messages import QueueStats, Receipt
lazy from ._queues.state import Queues
lazy from ._queues.timer_handles import TimerInfo, Timers
lazy from ._sets import BlockingSet, Set, Sets
lazy from ._shared import SharedState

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
