"""Runs the checks of one file on a thread, and repeats each one only when its result may have changed."""

from __future__ import annotations

import contextlib
import re
import sqlite3
import threading
import time
from functools import partial
from pathlib import Path
from typing import Final

from ...._apply.faults import is_node_fault
from ...._capacity.host import free_disk
from ...._capacity.plan import NodePlan
from ...._model.quota import format_size
from ...._model.store_interface import SwitchRequest
from ...._util.escape import escape
from ...._util.threads import in_thread
from ...node.open_database import StoreSettings
from ...node.pages.reindex import COMPUTED_INDEXES
from ...tokens import quoted
from ..file import page_damage, says_damaged
from .schema import check_schema

#: The number of SQLite's steps between two looks at whether the checks were stopped.
_PROGRESS_STEPS: Final = 100_000
#: A file that has failed its check is read again after this many times the check's duration.
_REST_FACTOR: Final = 20
_MAX_PROBLEM_CHARS: Final = 1000

#: SQLite's other findings concern values, such as a NULL in a NOT NULL column. All members have the same ones.
_DAMAGE: Final = re.compile(r"\*\*\* in database|database disk image|row not in PRIMARY KEY order")
_WRONG_INDEX: Final = re.compile(r"(?:row|wrong #|non-unique entry).*? index (.*)", re.DOTALL)
#: SQLite stops after 100 findings by default, and ignored ones could use up that limit.
_MAX_FINDINGS: Final = "2147483647"


class SwitchChecks:
    """The checks of a statement-based file, until it is closed or its content is replaced."""

    def __init__(self, settings: StoreSettings, plan: NodePlan) -> None:
        self._settings, self._path, self._plan = settings, settings.path, plan
        self._in_use = threading.Lock()
        self._is_stopped = False
        #: The request for which the file was last read, the result, and when to read a damaged file again.
        self._file_index: int | None = None
        self._file_problem = ""
        self._file_retry_at = 0.0
        #: The schema cookie at the last check of the schema, and the result.
        self._schema_version: int | None = None
        self._schema_problem = ""

    async def run(self, request: SwitchRequest) -> str | None:
        """Returns what an operator must fix, or an empty string. Returns None once the checks were stopped."""
        problems = await in_thread(partial(self._find_problems, request))
        if self._is_stopped:
            return None
        text = ". Also, ".join(escape(problem)[:_MAX_PROBLEM_CHARS] for problem in problems if problem)
        return text and f"SQL cannot switch to pages yet, because {text}"

    async def stop(self) -> None:
        """Waits until no thread reads the file."""
        self._is_stopped = True

        def wait() -> None:
            with self._in_use:
                pass

        await in_thread(wait)

    def _find_problems(self, request: SwitchRequest) -> list[str]:
        with self._in_use:
            if self._is_stopped:
                return []
            try:
                uri = f"{self._path.absolute().as_uri()}?mode=ro"
                with contextlib.closing(sqlite3.connect(uri, uri=True, isolation_level=None)) as db:
                    db.text_factory = partial(str, encoding="utf-8", errors="replace")
                    db.set_progress_handler(lambda: self._is_stopped, _PROGRESS_STEPS)
                    # The slowest check comes first, so that the other results are recent.
                    problem = self._check_file(db, request.log_index) or self._check_schema(db)
                    return [problem, check_disk(db, self._path, request, self._plan)]
            except Exception as error:
                return [f"{self._path} could not be checked ({error}); fix that, and the node tries again"]

    def _check_file(self, db: sqlite3.Connection, index: int) -> str:
        started = time.monotonic()
        if index != self._file_index or (self._file_problem and started >= self._file_retry_at):
            self._file_index, self._file_problem = index, check_integrity(db, self._path)
            self._file_retry_at = started + (time.monotonic() - started) * _REST_FACTOR
        return self._file_problem

    def _check_schema(self, db: sqlite3.Connection) -> str:
        ((version,),) = db.execute("PRAGMA schema_version")
        if version != self._schema_version:
            self._schema_problem = check_schema(db, self._settings)
            self._schema_version = version
        return self._schema_problem


# Checks that a member's disk has room for the switch.
#
# A member saves its own state as a backup, and receives the leader's as a snapshot. It then deletes its older snapshots,
# and restores the new one in one transaction, so that the write-ahead log holds a third copy. The only member of a
# cluster just takes a snapshot.


def check_disk(db: sqlite3.Connection, path: Path, request: SwitchRequest, plan: NodePlan) -> str:
    """Returns what to fix, or an empty string."""
    ((pages,),), ((page_bytes,),) = db.execute("PRAGMA page_count"), db.execute("PRAGMA page_size")
    size, directory = pages * page_bytes, request.directory
    snapshot_bytes, wal_bytes = (2 * size, size) if len(request.members) > 1 else (size, 0)
    file_directory = path.resolve().parent
    if _device(file_directory) == _device(directory):
        needs = [(directory, snapshot_bytes + max(0, wal_bytes - _snapshots_size(directory)))]
    else:
        needs = [(directory, snapshot_bytes), (file_directory, wal_bytes)]
    for place, needed in needs:
        sharers = sum(_device(directory.with_name(f"node-{member}")) == _device(place) for member in request.members)
        needed = needed * max(1, sharers) + plan.disk(place).reserve
        if (free := free_disk(place)) is not None and free < needed:
            return (
                f"the disk of {place} has {format_size(free)} free, and the switch needs {format_size(needed)} for "
                "copies of the database; free some disk space, or enlarge the disk"
            )
    return ""


def _device(path: Path) -> int | None:
    try:
        return path.stat().st_dev
    except OSError:  # another member's directory is usually on another machine
        return None


def _snapshots_size(directory: Path) -> int:
    size = 0
    for file in directory.glob("snapshots/*.snapshot"):
        with contextlib.suppress(FileNotFoundError):
            size += file.stat().st_size
    return size


# Checks a member's file for damage that a comparison of the rows cannot find: in its pages, and in its indexes.


def check_integrity(db: sqlite3.Connection, path: Path) -> str:
    """Returns what to fix, or an empty string. It reads the whole file."""
    try:
        found = _find_damage(db)
    except sqlite3.DatabaseError as error:
        if not says_damaged(error):
            raise
        found = str(error)
    if not found:
        return ""
    return (
        f"{path} is damaged ({' '.join(found.split())[:200]}); stop the node, move the file away with its -wal and -shm "
        "files, and start the node, which rebuilds it. If an index is still wrong then, run REINDEX"
    )


def _find_damage(db: sqlite3.Connection) -> str:
    db.execute("PRAGMA ignore_check_constraints = ON")
    # The switch rebuilds these. Another version of SQLite may have computed them, so they need not match.
    computed = {name for (name,) in db.execute(COMPUTED_INDEXES)}
    if (found := _run_check(db, _MAX_FINDINGS, computed)) is not None:
        return found
    tables = [name for (name,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage")]
    return page_damage(db) or next(filter(None, (_run_check(db, quoted(name), computed) for name in tables)), "")


def _run_check(db: sqlite3.Connection, argument: str, ignored_indexes: set[str]) -> str | None:
    """Returns the first damage, or an empty string. Returns None if an expression has failed, which a valid one can."""
    try:
        for (line,) in db.execute(f"PRAGMA integrity_check({argument})"):
            index = _WRONG_INDEX.fullmatch(line)
            if _DAMAGE.match(line) or (index and index[1] not in ignored_indexes):
                return str(line)
    except sqlite3.DatabaseError as error:
        if is_node_fault(error):
            raise
        return None
    return ""
