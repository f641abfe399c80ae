"""The library's commands that change a datastore's rows directly (docs/reference/call-format.md, "Calls for admins").

Keys, rows and the values of fields are encoded as they are stored. `repair_run.py` runs these commands.
"""

from typing import Final

import msgspec

from ..._classes.admin_calls import AdminCall
from ..._errors import Refused

#: The most rows in one `UpsertRows`.
MAX_UPSERTED_ROWS: Final = 500

NO_ROW: Final = "raftify.no_row"
INVALID_ROW: Final = "raftify.invalid_row"
NOT_A_DATASTORE: Final = "raftify.not_a_datastore"


class SetRow(AdminCall, tag="set"):
    table: str
    key: bytes
    row: bytes


class MergeFields(AdminCall, tag="merge"):
    """Replaces some fields of an existing row."""

    table: str
    key: bytes
    fields: dict[str, bytes]


class DeleteRow(AdminCall, tag="delete"):
    table: str
    key: bytes


class UpsertRows(AdminCall, tag="upsert"):
    """Stores the first rows, until one is rejected or the time is up. The result is their number, which is at least 1."""

    table: str
    rows: list[tuple[bytes, bytes]]


class SetField(AdminCall, tag="set_field"):
    """Replaces the value of a field that is not a table."""

    name: str
    value: bytes


Repair = SetRow | MergeFields | DeleteRow | UpsertRows | SetField


class RowChange(msgspec.Struct):
    """The result of every command but `UpsertRows`. None stands for a missing row."""

    before: bytes | None
    after: bytes | None


def not_a_datastore(class_name: str) -> Refused:
    text = (
        f"the rows of {class_name} cannot be changed directly, because it is not a datastore: its log has only calls of "
        "its own commands, which every node replays; add a command that makes the change"
    )
    return Refused(text, code=NOT_A_DATASTORE).of_the_library()
