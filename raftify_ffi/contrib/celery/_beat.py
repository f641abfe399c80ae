"""A beat scheduler that any number of hosts can run.

There is no leader, and so no failover delay. The time of each entry's last run is a key of a dict. Every scheduler wakes
up when an entry is due, and the one that advances the key with a compare-and-swap sends the task.
"""

from __future__ import annotations

import logging
from datetime import datetime
from typing import Any, Final

from celery import beat
from celery.exceptions import ImproperlyConfigured
from kombu.exceptions import OperationalError

from ... import RaftError
from ._session import check_setup, is_conflict, is_outage, session_for

logger = logging.getLogger("raftify.celery")

_LAST_RUNS: Final = "celery.beat"
_RETRY_DELAY_S: Final = 1.0


class Scheduler(beat.Scheduler):  # type: ignore[misc]
    """Sends the tasks of `beat_schedule`. Among all schedulers with the same URL, at most one sends each tick."""

    def __init__(self, app: Any, *args: Any, **options: Any) -> None:
        self.url = app.conf.get("beat_raftify_url") or app.conf.broker_write_url
        if not isinstance(self.url, str) or not self.url.startswith("raftify://"):
            raise ImproperlyConfigured(
                "this beat scheduler needs a cluster; set broker_url or beat_raftify_url to raftify://HOST:PORT"
            )
        check_setup(self.url)
        #: The names of the entries that are known to have a key.
        self._registered: set[str] = set()
        super().__init__(app, *args, **options)

    def setup_schedule(self) -> None:
        self.merge_inplace(self.app.conf.beat_schedule)
        self.install_default_entries(self.schedule)

    def tick(self, *_: Any, **__: Any) -> float:
        """Sends the tasks that are due, and returns the seconds until the next one may be."""
        for entry in list(self.schedule.values()):
            try:
                if entry.name not in self._registered or self._due_in(entry) == 0:
                    self._run_if_due(entry)
            except (OperationalError, RaftError) as error:
                if isinstance(error, RaftError) and not is_outage(error):
                    raise
                logger.error("beat cannot send %s, and will retry: %s", entry.name, error)
                return _RETRY_DELAY_S
        return float(min([self.max_interval, *map(self._due_in, self.schedule.values())]))

    def _due_in(self, entry: Any) -> float:
        try:
            is_due, delay = self.is_due(entry)
        except Exception:  # one broken schedule must not stop the others
            logger.exception("beat cannot calculate the next run of %s", entry.name)
            return float(self.max_interval)
        return 0.0 if is_due else float(delay if delay and delay > 0 else self.max_interval)

    def _run_if_due(self, entry: Any) -> None:
        stored = session_for(self.url).blocking.dict(_LAST_RUNS).entry(entry.name)
        if stored is None:
            self._store(entry, 0)
            return  # the next tick reads it back, whichever scheduler has stored it
        self._registered.add(entry.name)
        last_run_at = datetime.fromisoformat(stored.value["last_run_at"])
        entry.last_run_at = last_run_at.astimezone(self.app.timezone) if last_run_at.tzinfo else last_run_at
        entry.total_run_count = stored.value["total_run_count"]
        if self._due_in(entry) > 0:
            return
        with self.app.connection_for_write() as connection:
            connection.ensure_connection(max_retries=0)  # while the broker is down, the tick stays due
            if self._store(following := next(entry), stored.version):
                self.schedule[entry.name] = following
                # Retrying a publish whose outcome is unknown could enqueue the tick twice.
                once = self.Entry(**dict(entry, options={**entry.options, "retry": False}))
                self.apply_entry(once, producer=self.Producer(connection, auto_declare=False))

    def _store(self, entry: Any, version: int) -> bool:
        """Stores an entry's last run, and returns False if another scheduler was first."""
        value = {"last_run_at": entry.last_run_at.isoformat(), "total_run_count": entry.total_run_count}
        try:
            session_for(self.url).blocking.dict(_LAST_RUNS).set(entry.name, value, if_version=version)
        except RaftError as error:
            if not is_conflict(error):
                raise
            return False
        return True

    @property
    def info(self) -> str:
        return f"    . cluster -> {self.url}"
