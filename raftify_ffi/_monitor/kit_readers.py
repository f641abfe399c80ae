"""Reads the kit's queues, timers, locks, caches and prefixes for the monitoring port."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ..kit._dicts.caches import Caches
from ..kit._leases.state import Leases
from ..kit._queues.state import Queues
from ..kit._queues.timer_handles import schedule_of
from ..kit._shared import SharedState
from .overview import JOB_STATES, MAX_NAMED_ROWS, LockRow, Overview, PrefixRow, Reader, TimerRow

#: How many queues are read for their age and workers, and how many of them before the event loop gets a turn.
_MAX_QUEUES: Final = 10_000
_PAGE_QUEUES: Final = 200


def _read_queues(part: Queues, overview: Overview, prefix: str) -> Iterator[None]:
    totals, queues, timers = part.queue_totals(), overview["queues"], overview["timers"]
    queues.count += totals.queues
    queues.totals.update({state: getattr(totals, state) for state in JOB_STATES})
    timers.count += totals.timers
    pending = part.timer_page(None, MAX_NAMED_ROWS)
    estimates = part.estimated_firings([one.name for one in pending])
    timers.rows += [
        TimerRow(
            prefix + one.name, prefix + one.queue, f"{schedule_of(one)} {one.zone or ''}".strip(), estimate or one.next
        )
        for one, estimate in zip(pending, estimates, strict=True)
    ]
    after = None
    while len(queues.rows) < _MAX_QUEUES and (page := part.queue_page(after, _PAGE_QUEUES)):
        queues.rows += [one._replace(name=prefix + one.name) for one in page]
        if len(page) < _PAGE_QUEUES:
            return
        after = page[-1].name
        yield


def _read_leases(part: Leases, overview: Overview, prefix: str) -> Iterator[None]:
    summary, locks = part.lease_summary(MAX_NAMED_ROWS), overview["locks"]
    locks.count += summary.held
    locks.totals.update(holders=summary.holders, waiters=summary.waiters)
    for one in summary.leases:
        kind, slash, name = one.name.partition("/")
        locks.rows.append(
            LockRow(prefix + (name if slash else kind), kind if slash else "lease", one.holders, one.waiters)
        )
    return iter(())


def _read_caches(part: Caches, overview: Overview, _: str) -> Iterator[None]:
    if part.limits:
        overview["caches"].count += len(part.limits)
        overview["caches"].totals.update(part.evicted)
    return iter(())


def _read_prefixes(state: SharedState, overview: Overview, _: str) -> Iterator[None]:
    """Sorts the prefixes by the share of their quota that they use, and those without one by size."""
    rows = []
    for usage in state.__raftify_prefixes__().scan():
        if usage is not None:
            rows.append(PrefixRow(usage.prefix, usage.size, usage.quota))
        yield
    if rows:
        rows.sort(key=lambda row: (row.quota is None, -row.size / (row.quota or 1)))
        overview["prefixes"].count, overview["prefixes"].rows = len(rows), rows


READERS: Final[dict[type, Reader]] = {
    Queues: _read_queues,
    Leases: _read_leases,
    Caches: _read_caches,
    SharedState: _read_prefixes,
}
