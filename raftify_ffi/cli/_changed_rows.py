"""Shows a datastore's log entries with the rows that they change. Their types are in the snapshot and the log."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from .._admin.logged_entries import Fields, changes_as_json, datastore_entry, fields_after, fields_in_state
from .._errors import RaftError
from .._values.json.json_text import json_line
from ._table_output import row_name
lazy from .._bridge.recording import recorded
lazy from .._ffi.offline import inspect

#: The most changes that the table shows for one entry. JSON has them all.
_MAX_LINES: Final = 5
_ENTRIES_PER_READ: Final = 1000
_ACTIVATION: Final = "set_version"

LogEntry = Mapping[str, Any]


def by_index(directory: str, report: Mapping[str, Any]) -> dict[int, dict[str, Any]]:
    """Returns the command and the changes of each datastore entry in the report of a directory."""
    if not any(datastore_entry(_command_of(entry)) for entry in report["entries"]):
        return {}

    types = _Types(directory, report["entries"][0]["index"])
    shown = {}
    for entry in report["entries"]:
        types.advance(entry)
        if (decoded := datastore_entry(_command_of(entry))) is not None:
            shown[entry["index"]] = {
                "command": decoded.command,
                "changes": list(changes_as_json(decoded, types.fields)),
            }
    return shown


def _command_of(entry: LogEntry) -> bytes:
    """The entries in a directory of raftify 0.1.x have no kind."""
    return bytes.fromhex(entry["data"]) if entry.get("kind") == "command" else b""


class _Types:
    """Follows the fields through the log. A schema only grows, so it also fits all earlier entries since the last
    migration. The fields of any other version are unknown.
    """

    def __init__(self, directory: str, first_index: int) -> None:
        self.fields: Fields = {}
        self._snapshot_fields: Fields = {}
        #: The index of the snapshot's migration, if the log has it from `first_index` on.
        self._migrated_at: int | None = None

        # A damaged directory is a reason to look at its entries, so they are then shown without types.
        with suppress(RaftError, ValueError), recorded(Path(directory), as_at_start=True) as recording:
            earlier = _entries(directory, first_index, recording.index + 1)
            self._migrated_at = max((one["index"] for one in earlier if one["kind"] == _ACTIVATION), default=None)
            if recording.snapshot >= 0:
                self._snapshot_fields = fields_in_state(recording.state())
            if self._migrated_at is None:
                self.fields = self._snapshot_fields

            for entry in _entries(directory, recording.index + 1, first_index):
                self.advance(entry)

    def advance(self, entry: LogEntry) -> None:
        if entry["kind"] == _ACTIVATION:
            self.fields = self._snapshot_fields if entry["index"] == self._migrated_at else {}
        else:
            self.fields = fields_after(_command_of(entry), self.fields)


def _entries(directory: str, start: int, stop: int) -> Iterator[LogEntry]:
    next_index: int | None = start
    while next_index is not None and next_index < stop:
        page = inspect(directory, next_index, min(stop - next_index, _ENTRIES_PER_READ))
        yield from (entry for entry in page["entries"] if entry["index"] < stop)
        next_index = page["next_index"]


def lines_of(shown: Mapping[str, Any]) -> list[str]:
    changes = shown["changes"]
    lines = [f"  {_line(change)}" for change in changes[:_MAX_LINES]]
    return lines if len(changes) <= _MAX_LINES else [*lines, f"  … and {len(changes) - _MAX_LINES:,} more"]


def _line(change: Mapping[str, Any]) -> str:
    if "alarm" in change:
        return f"alarm {json_line(change['alarm'])}"
    if "cleared" in change:
        return f"{change['table']} cleared"

    place = change.get("field") or row_name(change["table"], change.get("key", change.get("encoded_key")))
    return f"{place} deleted" if "deleted" in change else f"{place} = {json_line(change['value'])}"
