"""`SharedState`: all ready parts in one state machine, which `raftify_cli serve` runs."""

from __future__ import annotations

from .. import Replicated
from ._counters import Counters
from ._dicts.state import Dicts
from ._leases.state import Leases
from ._limiters import Limits
from ._queues.state import Queues
from ._sets import Sets


class SharedState(Replicated):
    """Everything that programs share: one field for each part."""

    leases: Leases
    queues: Queues
    dicts: Dicts
    counters: Counters
    sets: Sets
    limits: Limits

    def __init__(self) -> None:
        self.leases, self.queues, self.dicts = Leases(), Queues(), Dicts()
        self.counters, self.sets, self.limits = Counters(), Sets(), Limits()
