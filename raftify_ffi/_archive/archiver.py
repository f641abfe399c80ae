"""Follows a cluster's committed log into an archive."""

import asyncio
import math
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from .._errors import StorageError
from .._ffi.logs import raft_log
from .._model.credentials import Credentials
from .._util.backoff import Backoff
from .._util.cancel_scope import cancel_all
from .._util.threads import in_thread
from .bases import reason_for_base, temporary_backup
from .catalog import Catalog
from .checks import Checks
from .cluster_log import ClusterLog
from .destination import Destination
from .follower import Follower, now_us
from .retention import expire
from .retries import Retries
from .uploads import Uploads

#: The time for archiving the last writes in a graceful stop. Docker kills a process after 10 seconds.
_STOP_TIMEOUT_S: Final = 8.0
#: A single run fails once a step has been failing for this long.
_ONCE_PATIENCE_S: Final = 30.0
#: The lag beyond the upload interval at which the archiver is no longer ready.
_MAX_READY_LAG_S: Final = 59.0
_RETENTION_INTERVAL_S: Final = 3600.0
#: Each attempt may cost a member a snapshot.
_LONGEST_BACKUP_PAUSE_S: Final = 300.0
#: The number of reads of the log between two checks, with uploads and without.
_READS_PER_CHECK: Final = 5
_READS_PER_IDLE_CHECK: Final = 15
_CHECKING: Final = "checking the archive"


class Archiver:
    """Reads the log, uploads it, checks the archive, takes base backups and applies retention, each in its own task.

    Args:
        addrs: The addresses of some members. It learns the others.
        keep: The retention period in seconds.
        interval: The seconds between two uploads. The log is read at least once a second.
        base_interval: The age in seconds at which a base backup is replaced.
        idle_interval: The seconds between two marks while the cluster is idle.
        once: Whether `run` returns as soon as the present state can be restored.
    """

    def __init__(
        self,
        addrs: Sequence[str],
        destination: Destination,
        *,
        credentials: Credentials | None = None,
        keep: float = math.inf,
        interval: float = 1.0,
        base_interval: float = 86_400.0,
        idle_interval: float = 60.0,
        once: bool = False,
    ) -> None:
        self._destination, self._catalog = destination, Catalog(destination)
        self._log = ClusterLog(addrs, credentials or Credentials())
        self._keep, self._interval, self._idle_interval, self._once = keep, interval, idle_interval, once
        self._read_interval, self._base_interval = min(interval, 1.0), min(base_interval, keep)
        self.retries = Retries(self._read_interval, _ONCE_PATIENCE_S if once else math.inf)
        self.uploads, self.checks = Uploads(destination, self.retries), Checks(self._catalog)
        self.follower = Follower(self._log, self._catalog, self.uploads, max(idle_interval, interval))
        self.bases = 0
        self._stopping, self._stop_timeout = asyncio.Event(), _STOP_TIMEOUT_S
        #: The writes before this time are read, uploaded and checked without waiting for the intervals.
        self._wanted_at = time.monotonic()

    @property
    def archived_index(self) -> int:
        """The last index that can be restored, or 0 if the latest state cannot."""
        current = self.follower.current
        return current.extent.last_index if current and self._is_restorable() else 0

    @property
    def lag(self) -> float:
        """The seconds of acknowledged writes that a restore might lack."""
        current, restorable_at = self.follower.current, self.checks.restorable_at
        if current and (sent := current.sent).last_index <= self.archived_index:  # idle since the last check
            restorable_at = max(restorable_at, sent.at)
        return time.monotonic() - restorable_at

    @property
    def problem(self) -> str:
        """Why the archiver is not ready, or an empty string."""
        if self.checks.losses or _CHECKING in self.retries.failing:
            return "the latest state cannot be restored; see the archiver's log"
        if not self._is_restorable():
            return "no base backup yet"
        if (lag := self.lag) > self._interval + _MAX_READY_LAG_S:
            return f"{lag:.0f} seconds behind; see the archiver's log"
        return ""

    def _is_restorable(self, since: float = -math.inf) -> bool:
        current = self.follower.current
        is_checked = current is not None and not current.has_ended and current.restorable_at > since
        return is_checked and _CHECKING not in self.retries.failing

    async def catch_up(self) -> None:
        """Waits until a check has found every write that is acknowledged now."""
        self._wanted_at = time.monotonic()
        self.retries.retry_now()
        await self._wait(partial(self._is_restorable, self._wanted_at))

    def stop(self, timeout: float = _STOP_TIMEOUT_S) -> None:
        """Makes `run` archive what is committed, and return. It raises `StorageError` if that takes too long."""
        self._stop_timeout = timeout
        self._stopping.set()

    async def run(self) -> None:
        """Archives until `stop` is called. Raises only errors that a retry cannot fix. Cancelling it is safe."""
        work = self._follow(), self.uploads.run(), self._keep_checking(), self._keep_bases()
        ends = self._finish_at_stop(), self._finish_once() if self._once else self._keep_retention()
        tasks = [asyncio.ensure_future(one) for one in (*work, *ends)]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
            raft_log.info("stopped; the archive has everything up to index %d", self.archived_index)
        finally:
            await cancel_all(tasks)
            await self._log.close()

    async def _finish_at_stop(self) -> None:
        await self._stopping.wait()
        try:
            async with asyncio.timeout(self._stop_timeout):
                await self.catch_up()
        except TimeoutError:
            failures = (f"{action} failed: {failure.error}" for action, failure in self.retries.failing.items())
            reason = next(failures, self.problem or "the cluster or the destination did not answer in time")
            raise StorageError(
                f"{self._destination.name} may lack the last writes ({reason}). Keep the cluster's data until "
                "`raftify_cli archive run --once` succeeds"
            ) from None

    async def _finish_once(self) -> None:
        await self._wait(lambda: self.follower.current and (self._is_restorable() or self.retries.failures))
        await self._expire()  # a full destination needs this first
        await self._wait(lambda: self._is_restorable() and (self.bases or not self._reason_for_base()))
        await self.catch_up()

    async def _wait(self, is_done: Callable[[], object], limit: float = math.inf) -> None:
        deadline = time.monotonic() + limit
        while not is_done() and (left := deadline - time.monotonic()) > 0:  # noqa: ASYNC110
            await asyncio.sleep(min(left, self._read_interval, 0.1))

    async def _follow(self) -> None:
        caught_up_at = flushed_at = -math.inf

        def is_wanted() -> bool:
            return caught_up_at <= self._wanted_at

        async def step() -> None:
            nonlocal caught_up_at, flushed_at
            began_at, wants_mark, has_caught_up = time.monotonic(), is_wanted(), False
            try:
                if has_caught_up := await self.follower.step(wants_mark=wants_mark):
                    caught_up_at = began_at
            finally:
                if wants_mark or not has_caught_up or began_at >= flushed_at + self._interval:
                    flushed_at = began_at
                    self.uploads.flush()

        while True:
            await self.retries.run("reading the log", step)
            await self._wait(is_wanted, self._read_interval)

    async def _keep_checking(self) -> None:
        checked_at, objects = time.monotonic(), 0

        def is_due() -> bool:
            if (current := self.follower.current) is None or current.has_ended:
                return False
            is_wanted = current.restorable_at <= self._wanted_at < current.sent.at
            if current.base and (is_wanted or current.base not in current.extent.bases):
                return True
            reads = _READS_PER_IDLE_CHECK if objects == self.uploads.objects else _READS_PER_CHECK
            return time.monotonic() >= checked_at + reads * self._read_interval

        async def check() -> None:
            assert self.follower.current is not None
            await self.checks.check(self.follower.current)

        while True:
            await self._wait(is_due)
            objects = self.uploads.objects
            await self.retries.run(_CHECKING, check)
            checked_at = time.monotonic()
            if self._once and self.checks.losses > 1:
                raise StorageError(f"{self._destination.name} keeps losing or truncating objects; use another one")

    # ---- bases and retention -----------------------------------------------------------------------------------------

    def _reason_for_base(self) -> str | None:
        current = self.follower.current
        return reason_for_base(current, self._base_interval * 1e6) if current else None

    async def _keep_bases(self) -> None:
        while True:
            await self._wait(self._reason_for_base)
            raft_log.info("taking a base backup, because %s", self._reason_for_base())
            await self.retries.run("taking a base backup", self._add_base, longest_pause=_LONGEST_BACKUP_PAUSE_S)
            # Back off from a destination that loses every base.
            backoff = Backoff(first=self._read_interval, longest=256 * self._read_interval)
            await self._wait(lambda: not self.checks.losses, backoff.delay(self.checks.losses))

    async def _add_base(self) -> None:
        if (target := self.follower.current) is None or not self._reason_for_base():
            return
        code, covered_us = target.code, target.covered_us
        async with temporary_backup(self._log, covered_us) as backup:
            # A base belongs to a period only if the cluster still has the period's log, and that leads up to the base.
            self._wanted_at = taken_at = time.monotonic()
            await self._wait(lambda: target.has_ended or target.sent.at > taken_at)
            if target.has_ended or backup.incarnation != target.period.incarnation:
                return
            upload = partial(backup.upload, self._destination, target.period, code)
            base = await self.retries.run("uploading a base backup", partial(in_thread, upload))
        target.base, target.base_code = max(base, target.base or base), base.code
        self.uploads.note_upload(base.size)
        self.bases += 1
        raft_log.info("uploaded a base backup with everything up to index %d (%d bytes)", base.index, base.size)

    async def _keep_retention(self) -> None:
        # A destination that forbids deleting must not end the archiver, and a full one needs retention to keep running.
        await self._wait(lambda: self.follower.current and (self.retries.has_uploaded or self.retries.failures))
        while True:
            await self._expire()
            await asyncio.sleep(max(self._read_interval, min(self._keep / 4, _RETENTION_INTERVAL_S)))

    async def _expire(self) -> None:
        async def attempt() -> None:
            if self._keep < math.inf and (current := self.follower.current):
                await in_thread(partial(expire, self._catalog, current.period, now_us(), self._keep * 1e6))

        await self.retries.run("deleting expired objects", attempt, longest_pause=_RETENTION_INTERVAL_S)
