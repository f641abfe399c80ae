"""A scheduler for the periodic tasks of django-celery-beat, which any number of hosts can run.

```python
CELERY_BEAT_SCHEDULER = "raftify_ffi.contrib.celery.django_beat:DatabaseScheduler"
```

The compare-and-swap is a conditional UPDATE of the task's row. So there is no second copy of the last run that could
disagree with Django's admin.
"""

from datetime import UTC, datetime
from typing import Any

from django.conf import settings
from django.db import DatabaseError, InterfaceError, router
from django_celery_beat import schedulers

from ._ticks import Run, SharedScheduler

__all__ = ["DatabaseScheduler"]


class DatabaseScheduler(SharedScheduler, schedulers.DatabaseScheduler):  # type: ignore[misc]
    """Sends the tasks in the database and in `beat_schedule`. Among all hosts, at most one sends each tick."""

    def _row(self, entry: Any) -> Any:
        """Returns a query for the entry's row in the primary database. A replica could have an earlier run."""
        return self.Model.objects.using(router.db_for_write(self.Model)).filter(pk=entry.model.pk, enabled=True)

    def _load(self, entry: Any, is_first: bool) -> Run | None:
        row = self._row(entry).values_list("last_run_at", "total_run_count").first()
        entry.model.enabled = row is not None
        return None if row is None else Run(*row)

    def _swap(self, entry: Any, old: Run, at: datetime, number: int) -> bool:
        unchanged = self._row(entry).filter(last_run_at=old.at, total_run_count=old.number)
        return bool(unchanged.update(last_run_at=at, total_run_count=number))

    def _is_transient(self, error: Exception) -> bool:
        return isinstance(error, (DatabaseError, InterfaceError)) or super()._is_transient(error)

    def _key(self, entry: Any) -> object:
        return entry.model.pk

    def _now(self, entry: Any) -> datetime:
        now = datetime.now(UTC)
        return now if getattr(settings, "DJANGO_CELERY_BEAT_TZ_AWARE", True) else now.replace(tzinfo=None)

    def _set_last_run(self, entry: Any, at: datetime, number: int) -> None:
        super()._set_last_run(entry, at, number)
        entry.model.total_run_count = number  # a one-off task disables itself once this is positive
