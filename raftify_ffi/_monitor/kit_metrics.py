"""The metrics of the kit. The number of series is bounded, however many names there are."""

from collections.abc import Iterator
from typing import Final

from .._telemetry.metrics import Page, label
from ..kit._dicts.caches import Caches
from ..kit._leases.state import Leases
from ..kit._queues.state import Queues
from ..kit._queues.timer_handles import schedule_of
from ..kit._shared import SharedState
from .overview import JOB_STATES, MAX_NAMED_ROWS, LockRow, Overview, PrefixRow, Reader, Section, TimerRow, shown_name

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


def kit_metrics(node_id: int, overview: Overview, now: float) -> str:
    page = Page(node_id)
    for kind, section in overview.items():
        page.gauge(kind, f"Number of {kind}.", section.count)
    if "queues" in overview:
        _add_queues(page, overview["queues"], now)
    if "locks" in overview:
        for who in ("holders", "waiters"):
            page.gauge(f"lock_{who}", f"Number of {who} of all leases.", overview["locks"].totals[who])
    if "caches" in overview:
        evicted = [("", label("reason", reason), overview["caches"].totals[reason]) for reason in ("max_size", "quota")]
        page.add("cache_evicted_keys_total", "counter", "Number of keys evicted from caches, by reason.", evicted)
    if "prefixes" in overview:
        _add_prefixes(page, overview["prefixes"])
    return page.text()


def _add_prefixes(page: Page, prefixes: Section) -> None:
    """Names the first rows. An empty label stands for the rest, as it does for queues."""
    named = {label("prefix", shown_name(row.name)): row for row in prefixes.rows[:MAX_NAMED_ROWS]}
    sizes = [("", prefix, row.size) for prefix, row in named.items()]
    if others := prefixes.rows[MAX_NAMED_ROWS:]:
        sizes.append(("", label("prefix", ""), sum(row.size for row in others)))
    page.add("prefix_size_bytes", "gauge", "Size of the kit's data under the prefix.", sizes)
    quotas = [("", prefix, row.quota) for prefix, row in named.items() if row.quota is not None]
    page.add("prefix_quota_bytes", "gauge", "Quota of the prefix.", quotas)


def _add_queues(page: Page, queues: Section, now: float) -> None:
    named = queues.rows[:MAX_NAMED_ROWS]
    groups = {label("queue", shown_name(row.name)): [row] for row in named}
    jobs = {queue: {state: getattr(row, state) for state in JOB_STATES} for queue, (row,) in groups.items()}
    if queues.count > len(named):
        # Prometheus treats an empty label as absent, so the remaining queues cannot be confused with a real one.
        others = label("queue", "")
        groups[others] = queues.rows[MAX_NAMED_ROWS:]
        jobs[others] = {state: queues.totals[state] - sum(getattr(row, state) for row in named) for state in JOB_STATES}
    page.add(
        "queue_jobs", "gauge", "Number of jobs in the queue, by state.",
        [("", f"{queue},{label('state', state)}", jobs[queue][state]) for queue in jobs for state in JOB_STATES],
    )  # fmt: skip
    page.add(
        "queue_workers", "gauge", "Number of the queue's workers, busy or idle.",
        [("", queue, sum(row.workers for row in group)) for queue, group in groups.items()],
    )  # fmt: skip
    ages = []
    for queue, group in groups.items():
        times = [row.oldest_at for row in group if row.oldest_at is not None]
        if times or not jobs[queue]["waiting"]:  # otherwise the age is unknown
            ages.append(("", queue, round(max(0.0, now - min(times, default=now)), 3)))
    page.add("queue_oldest_job_age_seconds", "gauge", "How long the oldest waiting job has been ready.", ages)
