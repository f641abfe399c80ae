"""Plain SQLite of the bundled version, behind Python's `sqlite3` module in another process.

It is compiled from the source that Cargo has downloaded, so it follows every upgrade. The result is kept in `target/`.
"""

import fcntl
import hashlib
import os
import pickle
import re
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from support.locations import ROOT
from support.plugins.skips import need

#: The options of libsqlite3-sys that SQL can observe. `.cargo/config.toml` has ours.
_OPTIONS = [f"SQLITE_ENABLE_{name}" for name in ("COLUMN_METADATA", "FTS3", "FTS3_PARENTHESIS", "FTS5", "RTREE")]
_SERVER = """
import pickle, sqlite3, sys

db = sqlite3.connect(":memory:", isolation_level=None, cached_statements=0)
while sys.stdin.buffer.peek():
    path, sql, parameters = pickle.load(sys.stdin.buffer)
    if path:
        db.close()
        db = sqlite3.connect(path, isolation_level=None, cached_statements=0)
    try:
        cursor = db.execute(sql, parameters)
        reply = cursor.fetchall(), cursor.description, cursor.lastrowid
    except sqlite3.Error as error:
        reply = error
    pickle.dump((reply, db.in_transaction), sys.stdout.buffer)
    sys.stdout.flush()
"""


def bundled_version_environment() -> dict[str, str]:
    """Returns an environment in which Python's `sqlite3` loads that SQLite instead of the system's."""
    need("cc")
    (version,) = re.findall(r'name = "libsqlite3-sys"\nversion = "(.+)"', (ROOT / "Cargo.lock").read_text())
    (ours,) = re.findall(r'LIBSQLITE3_FLAGS = "(.+)"', (ROOT / ".cargo/config.toml").read_text())
    flags = [one if one.startswith("-") else f"-D{one}" for one in (*_OPTIONS, "SQLITE_SOUNDEX", *ours.split())]
    key = hashlib.sha256(repr((version, flags)).encode()).hexdigest()[:16]
    library = ROOT / "target" / "plain-sqlite" / f"{key}.so"
    library.parent.mkdir(parents=True, exist_ok=True)
    with library.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not library.exists():
            cargo = Path(os.environ.get("CARGO_HOME") or "~/.cargo").expanduser()
            source = next(cargo.glob(f"registry/src/*/libsqlite3-sys-{version}/sqlite3/sqlite3.c"), None)
            if source is None:
                pytest.skip("the source of SQLite is missing; run cargo fetch")
            partial = library.with_suffix(".partial")
            subprocess.run(["cc", "-shared", "-fPIC", "-w", *flags, source, "-o", partial, "-lm"], check=True)
            partial.rename(library)
    return {**os.environ, "LD_PRELOAD": str(library)}


class Cursor(list[Any]):
    def __init__(self, rows: list[Any], description: Any, lastrowid: int | None) -> None:
        super().__init__(rows)
        self.description, self.lastrowid = description, lastrowid

    def fetchall(self) -> list[Any]:
        return list(self)


class PlainSqlite:
    """A connection in autocommit mode, with a few of the methods of `sqlite3.Connection`. It starts in memory."""

    def __init__(self, environment: dict[str, str] | None = None) -> None:
        command = [sys.executable, "-c", _SERVER]
        self._process: Any = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.in_transaction = False

    def connect(self, path: Path) -> None:
        """Replaces the connection with a new one to this file."""
        self._call(str(path), "PRAGMA synchronous = OFF", ())

    def execute(self, sql: str, parameters: Sequence[Any] = ()) -> Cursor:
        return self._call(None, sql, parameters)

    def _call(self, path: str | None, sql: str, parameters: Sequence[Any]) -> Cursor:
        pickle.dump((path, sql, parameters), self._process.stdin)
        self._process.stdin.flush()
        reply, self.in_transaction = pickle.load(self._process.stdout)
        if isinstance(reply, Exception):
            raise reply
        return Cursor(*reply)

    def commit(self) -> None:
        self.execute("COMMIT")

    def rollback(self) -> None:
        if self.in_transaction:
            self.execute("ROLLBACK")

    def close(self) -> None:
        self._process.communicate()
