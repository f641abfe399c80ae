"""Runs the checks of one file on a thread, and repeats each one only when its result may have changed."""

import contextlib
import sqlite3
import threading
import time
from functools import partial
from typing import Final

from ...._capacity.plan import NodePlan
from ...._model.store_interface import SwitchRequest
from ...._util.escape import escape
from ...._util.threads import in_thread
from ...node.open_database import StoreSettings
from .disk import check_disk
from .integrity import check_integrity
from .schema import check_schema

#: The number of SQLite's steps between two looks at whether the checks were stopped.
_PROGRESS_STEPS: Final = 100_000
#: A file that has failed its check is read again after this many times the check's duration.
_REST_FACTOR: Final = 20
_MAX_PROBLEM_CHARS: Final = 1000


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
