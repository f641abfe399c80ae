"""`SharedState`: the whole kit in one state machine."""

from itertools import islice
from typing import Annotated

from .. import Replicated, query
from .._classes.definition.accounts import containers_in
from .._classes.definition.format_markers import Added
from ._channels.state import Channels
from ._counters import Counters
from ._dicts.state import Dicts
from ._leases.state import Leases
from ._limiters.state import Limits
from ._prefixes import PREFIXED_PARTS, Prefixes, PrefixQuotas, PrefixUsage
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
    _quotas: Annotated[PrefixQuotas, Added(3, PrefixQuotas)]

    def __init__(self) -> None:
        self.leases, self.queues, self.dicts = Leases(), Queues(), Dicts()
        self.counters, self.sets, self.limits = Counters(), Sets(), Limits()

    def __raftify_prefixes__(self) -> Prefixes:
        return Prefixes(self._quotas, containers_in(map(vars(self).get, PREFIXED_PARTS)), self._name_page)

    def _name_page(self, part: str, after: str | None, limit: int) -> list[str]:
        if part == "leases":
            return [one.name for one in self.leases.lease_page("", "", after, limit)]
        if part == "queues":
            return [one.name for one in self.queues.queue_page(after, limit)]
        if part == "limits":
            return [name for name, _ in islice(vars(self.limits)["free"].scan_prefix("", after), limit)]
        pages = {"counters": self.counters.counter_page, "dicts": self.dicts.name_page, "sets": self.sets.set_page}
        return list(pages[part]("", after, limit))

    @query
    def prefix_usage(self) -> list[PrefixUsage]:
        """Returns the prefixes that have a quota, and then others that are in use."""
        return [one for one in self.__raftify_prefixes__().scan() if one is not None]
