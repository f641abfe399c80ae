"""Ready parts for what programs share: locks, elections, queues, dicts and the like.

    async with kit.connect("10.0.0.1:4001", "10.0.0.2:4001") as shared:

Each part is a state machine (`_leases.py`), with handles for its users (`_lease_handles.py`). All of them
stand in `SharedState`, and each can stand in a state machine of your own. `SqliteStore` is a store by itself.
"""

from __future__ import annotations

from .._sql import BlockingDatabase, Database, Rows, SqliteStore
from ._blocking_shared import BlockingShared, connect_blocking
from ._connect import Shared, connect
from ._counters import Counters
from ._dict_handles import BeginAgain, Dict, Transaction
from ._dicts import Dicts
from ._errors import LeaseLost, NotAcquired, QueueEmpty
from ._jobs import Job
from ._lease_handles import Barrier, Election, Group, Lease, ReadWriteLock
from ._leases import Leases
from ._limits import Limits
from ._on import on
from ._partition import Partition
from ._queue_handles import Queue
from ._queues import Queues
from ._sets import Sets
from ._shared import SharedState
from ._small_handles import Counter, Limiter, Set
from ._timer_handles import Timers

__all__ = [
    "Barrier",
    "BeginAgain",
    "BlockingDatabase",
    "BlockingShared",
    "Counter",
    "Counters",
    "Database",
    "Dict",
    "Dicts",
    "Election",
    "Group",
    "Job",
    "Lease",
    "LeaseLost",
    "Leases",
    "Limiter",
    "Limits",
    "NotAcquired",
    "Partition",
    "Queue",
    "QueueEmpty",
    "Queues",
    "ReadWriteLock",
    "Rows",
    "Set",
    "Sets",
    "Shared",
    "SharedState",
    "SqliteStore",
    "Timers",
    "Transaction",
    "connect",
    "connect_blocking",
    "on",
]
