"""`SharedState`: the whole kit in one state machine."""

from __future__ import annotations

from typing import Annotated

from .. import Replicated
from .._replicated.formats import Added
from ._channels.state import Channels
from ._counters import Counters
from ._dicts.state import Dicts
from ._leases.state import Leases
from ._limiters.state import Limits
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
    _channels: Annotated[Channels, Added(2, Channels)]

    def __init__(self) -> None:
        self.leases, self.queues, self.dicts = Leases(), Queues(), Dicts()
        self.counters, self.sets, self.limits = Counters(), Sets(), Limits()

    def _usage(self, prefix: str) -> int:
        """Returns the size of the entries whose names start with `prefix`. The buffer of channels belongs to no name."""
        parts = (self.leases, self.queues, self.counters, self.sets, self.limits)
        return sum(part._usage(prefix) for part in parts) + self.dicts.items.groups.size_with_prefix(prefix)
