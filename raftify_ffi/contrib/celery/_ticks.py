"""The beat scheduler's logic, for any number of hosts.

There is no leader, and so no failover delay. Each entry's last run is stored in one place. Every scheduler wakes up when
an entry is due, and the one that advances the last run with a compare-and-swap sends the task.

A stored time comes from the clock of the host that wrote it, which may be wrong. But a scheduler knows that a run which
it sees for the first time has happened since it last looked. If the stored time says otherwise, it uses its own clock.
"""

from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

from celery import beat, schedules
from celery.utils.time import maybe_make_aware
from kombu.exceptions import OperationalError

from ..._ffi.logs import package_logger

logger = package_logger("raftify.celery")

_RETRY_DELAY_S: Final = 1.0
#: The difference between two clocks up to which a crontab trusts a stored time, and nothing is logged.
_MAX_SKEW: Final = timedelta(seconds=60)
#: How often the last run of an entry that is not due is read. That bounds the error of using one's own clock.
_READ_INTERVAL: Final = timedelta(seconds=60)


class Run(NamedTuple):
    """The stored last run of an entry."""

    #: None if the entry has not run since it was enabled.
    at: datetime | None
    number: int
    #: What the compare-and-swap expects, if that is more than the fields above.
    version: int = 0


class _View(NamedTuple):
    """What a scheduler knows about the last run of an entry, by its own clock."""

    entry: Any
    run: Run
    ran_at: datetime
    read_at: datetime


class SharedScheduler(beat.Scheduler):  # type: ignore[misc]
    """Among all schedulers that share their last runs, at most one sends each tick. Subclasses store those runs."""

    def __init__(self, *args: Any, **options: Any) -> None:
        self._views: dict[object, _View] = {}
        super().__init__(*args, **options)

    # ---- storage -----------------------------------------------------------------------------------------------------

    def _prepare(self) -> None:
        """Called at the start of each tick."""

    def _load(self, entry: Any, is_first: bool) -> Run | None:
        """Returns the entry's last run, or None if it must not run now. `is_first` is true until a call has succeeded."""
        raise NotImplementedError

    def _swap(self, entry: Any, old: Run, at: datetime, number: int) -> bool:
        """Replaces the last run, and returns False if another scheduler was first."""
        raise NotImplementedError

    def _is_transient(self, error: Exception) -> bool:
        return isinstance(error, OperationalError)

    def _key(self, entry: Any) -> object:
        return entry.name

    def _now(self, entry: Any) -> datetime:
        """Returns the time in the form in which it is stored."""
        return entry.default_now()  # type: ignore[no-any-return]

    def _set_last_run(self, entry: Any, at: datetime, number: int) -> None:
        entry.last_run_at, entry.total_run_count = at.astimezone(self.app.timezone), number

    # ---- ticks -------------------------------------------------------------------------------------------------------

    def tick(self, *_: Any, **__: Any) -> float:
        """Sends the tasks that are due, and returns the seconds until the next one may be."""
        delay = min(float(self.max_interval), _READ_INTERVAL.total_seconds())
        try:
            self._prepare()
            entries = {self._key(entry): entry for entry in list(self.schedule.values())}
            self._views = {key: view for key, view in self._views.items() if key in entries}
            for entry in entries.values():
                self._run_if_due(entry)
        except Exception as error:
            if not self._is_transient(error):
                raise
            logger.error("beat cannot send its tasks, and will retry: %s", error)
            return _RETRY_DELAY_S
        return min([delay, *map(self._due_in, entries.values())])

    def _due_in(self, entry: Any) -> float:
        try:
            is_due, delay = self.is_due(entry)
        except Exception:  # one broken schedule must not stop the others
            logger.exception("beat cannot calculate the next run of %s", entry.name)
            return float(self.max_interval)
        return 0.0 if is_due else float(delay if delay and delay > 0 else self.max_interval)

    def _run_if_due(self, entry: Any) -> None:
        view, now = self._views.get(self._key(entry)), _utc(self._now(entry))
        is_recent = view is not None and view.entry is entry and view.read_at <= now < view.read_at + _READ_INTERVAL
        if is_recent and self._due_in(entry) > 0:
            return
        if (run := self._read(entry, view)) is None or self._due_in(entry) > 0:
            return
        with self.app.connection_for_write() as connection:
            connection.ensure_connection(max_retries=0)  # while the broker is down, the tick stays due
            if self._swap(entry, run, at := self._now(entry), run.number + 1):
                self._remember(_View(entry, Run(at, run.number + 1), _utc(at), _utc(at)))
                self._send(entry, self.Producer(connection, auto_declare=False))

    def _send(self, entry: Any, producer: Any) -> None:
        options = entry.options
        entry.options = {**options, "retry": False}  # retrying after an unknown outcome could enqueue the tick twice
        try:
            self.apply_entry(entry, producer=producer)
        finally:
            entry.options = options

    def _read(self, entry: Any, view: _View | None) -> Run | None:
        """Updates the entry from its stored last run, and returns that."""
        if (run := self._load(entry, view is None)) is None:
            return None
        now = _utc(self._now(entry))
        is_known = view is not None and (view.run.number, view.run.at is None) == (run.number, run.at is None)
        ran_at = view.ran_at if view is not None and is_known else _utc(run.at or entry.last_run_at)
        earliest = ran_at if view is None or is_known or run.at is None else min(view.read_at, now)
        skew = max(ran_at - now, earliest - ran_at)
        if skew > _MAX_SKEW:
            logger.warning(
                "the clock of a beat host is wrong by at least %d s: %s last ran at %s, and this host's time is %s; "
                "beat counts that run as having happened now, so synchronise the clocks of all hosts",
                *(skew.total_seconds(), entry.name, ran_at.isoformat(), now.isoformat()),
            )
            # Otherwise each restart would begin a new interval, until the stored time has passed.
            if view is None and run.at is not None:
                self._swap(entry, run, self._now(entry), run.number)
        if skew > (timedelta(0) if _is_interval(entry.schedule) else _MAX_SKEW):
            ran_at = now
        self._remember(_View(entry, run, ran_at, now))
        return run

    def _remember(self, view: _View) -> None:
        self._views[self._key(view.entry)] = view
        self._set_last_run(view.entry, view.ran_at, view.run.number)


def _utc(time: datetime) -> datetime:
    """Times in other zones cannot be subtracted across a change to or from daylight saving time."""
    return maybe_make_aware(time).astimezone(UTC)  # type: ignore[no-any-return]


def _is_interval(schedule: object) -> bool:
    """Other schedules name times of day. For them, moving a run by a second can repeat or skip a tick."""
    return isinstance(schedule, schedules.schedule) and not schedule.relative
