"""The metrics of queues, locks and timers. The number of series is bounded, however many names there are."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from .._telemetry.metrics import Page, label
from .overview import MAX_NAMED_ROWS, MAX_ROWS, LockRow, Overview, QueueRow, shown_name

_JOB_STATES: Final = ("waiting", "delayed", "taken", "dead")
_LOCK_KINDS: Final = ("lock", "rwlock", "semaphore", "election", "group", "barrier", "partition", "other")


def kit_metrics(node_id: int, overview: Overview, now: float) -> str:
    page = Page(node_id)
    for kind, section in overview.items():
        page.add_one(kind, "gauge", f"Number of {kind}, up to {MAX_ROWS}.", len(section.rows))
    page.add(
        "kit_truncated", "gauge", f"Whether the metrics cover only the first {MAX_ROWS} names.",
        [("", label("kind", kind), section.truncated) for kind, section in overview.items()],
    )  # fmt: skip
    if "queues" in overview:
        _add_queues(page, overview["queues"].rows, now)
    if "locks" in overview:
        _add_locks(page, overview["locks"].rows)
    return page.text()


def _add_queues(page: Page, rows: Sequence[QueueRow], now: float) -> None:
    groups: dict[str, list[QueueRow]] = {}
    for place, row in enumerate(rows):
        # Prometheus treats an empty label as absent, so the remaining queues cannot be confused with a real one.
        groups.setdefault(label("queue", shown_name(row.name) if place < MAX_NAMED_ROWS else ""), []).append(row)
    page.add(
        "queue_jobs", "gauge", "Number of jobs in the queue, by state.",
        [
            ("", f"{queue},{label('state', state)}", sum(getattr(row, state) for row in group))
            for queue, group in groups.items()
            for state in _JOB_STATES
        ],
    )  # fmt: skip
    page.add(
        "queue_workers", "gauge", "Number of the queue's workers, busy or idle.",
        [("", queue, sum(row.workers for row in group)) for queue, group in groups.items()],
    )  # fmt: skip
    ages = []
    for queue, group in groups.items():
        times = [row.oldest_at for row in group if row.oldest_at is not None]
        if times or not any(row.waiting for row in group):  # otherwise the age is unknown
            ages.append(("", queue, round(max(0.0, now - min(times, default=now)), 3)))
    page.add("queue_oldest_job_age_seconds", "gauge", "How long the oldest waiting job has been ready.", ages)


def _add_locks(page: Page, rows: Sequence[LockRow]) -> None:
    holders: Counter[str] = Counter()
    waiters: Counter[str] = Counter()
    for row in rows:
        kind = row.name.partition("/")[0]
        kind = kind if kind in _LOCK_KINDS else "other"
        holders[kind] += row.holders
        waiters[kind] += row.waiters
    for name, counts in (("holders", holders), ("waiters", waiters)):
        samples = [("", label("kind", kind), counts[kind]) for kind in _LOCK_KINDS]
        page.add(f"lock_{name}", "gauge", f"Number of {name} of locks and other leases, by kind.", samples)
