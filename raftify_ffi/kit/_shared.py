"""`SharedState`: the whole kit in one state machine."""

from __future__ import annotations

from .. import Replicated
from ._counters import Counters
from ._dicts.state import Dicts
from ._leases.state import Leases
from ._limiters import Limits
from ._queues.state import Queues
from ._sets import Sets


class SharedState(Replicated):
    """The state machine that contains the whole kit, with one field for each part. `raftify_cli serve` runs it."""

    leases: Leases
    queues: Queues
    dicts: Dicts
    counters: Counters
    sets: Sets
    limits: Limits

    def __init__(self) -> None:
        self.leases, self.queues, self.dicts = Leases(), Queues(), Dicts()
        self.counters, self.sets, self.limits = Counters(), Sets(), Limits()
