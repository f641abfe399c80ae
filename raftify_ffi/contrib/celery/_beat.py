"""The beat scheduler for `beat_schedule`. The last run of each entry is a key of a dict."""

import sys
from datetime import datetime
from importlib.util import find_spec
from typing import Any, Final

from celery.exceptions import ImproperlyConfigured

from ... import QuotaExceeded, kit
from ..._errors import suppress_refusal
from ..._ffi.logs import package_logger
from ._session import check_setup, is_outage, session_for
from ._ticks import Run, SharedScheduler

logger = package_logger("raftify.celery")

_LAST_RUNS: Final = "celery.beat"
#: Marks the last run of an entry that a scheduler did not have when it started. Other hosts may still have the entry,
#: so the key is kept for a while.
_REMOVED: Final = "removed"
_REMOVED_TTL_S: Final = 30 * 24 * 3600.0


class Scheduler(SharedScheduler):
    """Sends the tasks of `beat_schedule`. Among all schedulers with the same URL, at most one sends each tick."""

    def __init__(self, app: Any, *args: Any, **options: Any) -> None:
        self.url = app.conf.get("beat_raftify_url") or app.conf.broker_write_url
        if not isinstance(self.url, str) or not self.url.startswith("raftify://"):
            raise ImproperlyConfigured(
                "this beat scheduler needs a cluster; set broker_url or beat_raftify_url to raftify://HOST:PORT"
            )
        check_setup(self.url)
        self._has_marked_removed = False
        super().__init__(app, *args, **options)

    def setup_schedule(self) -> None:
        self.merge_inplace(self.app.conf.beat_schedule)
        self.install_default_entries(self.schedule)
        if "django_celery_beat" in sys.modules or find_spec("django_celery_beat") is not None:
            logger.warning(
                "django-celery-beat is installed, but this scheduler ignores the periodic tasks in its database; to "
                'send them too, set beat_scheduler = "raftify_ffi.contrib.celery.django_beat:DatabaseScheduler"'
            )

    @property
    def _last_runs(self) -> kit.BlockingDict[Any]:
        return session_for(self.url).blocking.dict(_LAST_RUNS)

    def _prepare(self) -> None:
        if self._has_marked_removed:
            return
        for stored in self._last_runs.scan(limit=None):
            is_ours = stored.value.get("app", self.app.main) == self.app.main
            if is_ours and stored.key not in self.schedule and _REMOVED not in stored.value:
                self._store(stored.key, {**stored.value, _REMOVED: True}, stored.version, _REMOVED_TTL_S)
        self._has_marked_removed = True

    def _load(self, entry: Any, is_first: bool) -> Run:
        while True:
            stored = self._last_runs.entry(entry.name)
            if stored is None:
                self._swap(entry, Run(None, 0), entry.last_run_at, entry.total_run_count)
                continue
            run = Run(
                datetime.fromisoformat(stored.value["last_run_at"]), stored.value["total_run_count"], stored.version
            )
            if not (is_first and _REMOVED in stored.value):
                return run
            self._swap(entry, run, self._now(entry), run.number)  # a restored entry starts like a new one

    def _swap(self, entry: Any, old: Run, at: datetime, number: int) -> bool:
        value = {"last_run_at": at.isoformat(), "total_run_count": number, "app": self.app.main}
        return self._store(entry.name, value, old.version)

    def _store(self, name: str, value: dict[str, Any], version: int, ttl: float | None = None) -> bool:
        with suppress_refusal("changed"):
            self._last_runs.set(name, value, if_version=version, ttl=ttl)
            return True
        return False

    def _is_transient(self, error: Exception) -> bool:
        return is_outage(error) or isinstance(error, QuotaExceeded) or super()._is_transient(error)

    @property
    def info(self) -> str:
        return f"    . cluster -> {self.url}"
