"""Checks a member's file for damage that a comparison of the rows cannot find: in its pages, and in its indexes."""

import re
import sqlite3
from pathlib import Path
from typing import Final

from ...._apply.faults import is_node_fault
from ...node.pages.reindex import COMPUTED_INDEXES
from ...tokens import quoted
from ..file import page_damage, says_damaged

#: SQLite's other findings concern values, such as a NULL in a NOT NULL column. All members have the same ones.
_DAMAGE: Final = re.compile(r"\*\*\* in database|database disk image|row not in PRIMARY KEY order")
_WRONG_INDEX: Final = re.compile(r"(?:row|wrong #|non-unique entry).*? index (.*)", re.DOTALL)
#: SQLite stops after 100 findings by default, and ignored ones could use up that limit.
_MAX_FINDINGS: Final = "2147483647"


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
