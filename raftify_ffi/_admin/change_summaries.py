"""Summarizes a datastore's log entries for people. It does not need the class."""

from collections import Counter

import msgspec

from .._datastore.state.log_entries import ENTRY_PREFIX, decode_entry


def changes_of(data: bytes) -> str | None:
    """Returns the command of an entry and what it has changed, or None if the entry is not a datastore's."""
    if not data.startswith(ENTRY_PREFIX):
        return None
    try:
        entry = decode_entry(data)
    except msgspec.MsgspecError:
        return None

    rows: Counter[str] = Counter()
    for change in entry.tables:
        rows[change.table] += len(change.rows)
    cleared = {change.table for change in entry.tables if change.is_cleared}

    changes = [
        f"{table}: {'cleared, then ' * (table in cleared)}{count:,} row{'s' * (count != 1)}"
        for table, count in rows.items()
    ]
    changes += [*entry.fields, *["alarms"] * bool(entry.alarms)]
    if entry.jobs:
        changes.append(f"{len(entry.jobs):,} job{'s' * (len(entry.jobs) != 1)}")
    return f"{entry.command} ({'; '.join(changes) or 'no changes'})"
