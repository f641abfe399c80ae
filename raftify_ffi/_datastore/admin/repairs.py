"""The library's commands that change a datastore's rows directly (docs/reference/call-format.md, "Calls for admins").

Keys, rows and the values of fields are encoded as they are stored. `repair_run.py` runs these commands.
"""

from typing import Final, NamedTuple

import msgspec

from ..._classes.admin_calls import AdminCall
from ..._errors import Refused

#: The most rows in one `UpsertRows`, and the most alarms in one `SetAlarms`.
MAX_UPSERTED_ROWS: Final = 1000

NO_ROW: Final = "raftify.no_row"
ROW_EXISTS: Final = "raftify.row_exists"
INVALID_ROW: Final = "raftify.invalid_row"
NOT_A_DATASTORE: Final = "raftify.not_a_datastore"


class _Write(AdminCall, kw_only=True):
    """A leader that neither fills in rows nor checks their constraints lacks this option, so it refuses the call."""

    dry_run: bool = False


class SetRow(_Write, tag="set"):
    table: str
    key: bytes
    row: bytes


class MergeFields(_Write, tag="merge"):
    """Replaces some fields of an existing row."""

    table: str
    key: bytes
    fields: dict[str, bytes]


class DeleteRow(AdminCall, tag="delete"):
    table: str
    key: bytes


class UpsertRows(_Write, tag="upsert"):
    """Stores the first rows, until one is rejected or the time is up. The result is their number, which is at least 1.

    The result of a dry run is a `Preview`. It leaves `Unique` to the caller, who alone knows the remaining rows.
    """

    table: str
    rows: list[tuple[bytes, bytes]]
    #: Whether a row may replace a different one.
    replaces: bool = True
    #: Whether a row may break a constraint.
    restores: bool = False
    #: Whether a stored row keeps the fields, or the entries of a dict, that its new row lacks.
    merges: bool = False
    #: The keys of the rows that may have the unique value of another row.
    sharing: frozenset[bytes] = frozenset()


class SetField(_Write, tag="set_field"):
    """Replaces the value of a field that is not a table."""

    name: str
    value: bytes
    #: Whether the value may break a constraint.
    restores: bool = False


class SetAlarms(_Write, tag="set_alarms"):
    """The result is None."""

    #: The delay of each alarm, in seconds.
    alarms: dict[str, float]


Repair = SetRow | MergeFields | DeleteRow | UpsertRows | SetField | SetAlarms


class RowChange(msgspec.Struct):
    """The result of a command for one row or field. None stands for a missing row."""

    before: bytes | None
    after: bytes | None


class Claim(NamedTuple):
    """The value that a row has in a unique index."""

    #: The position of the row in its call.
    position: int
    #: The names of the index's fields.
    fields: str
    value: bytes
    #: False if the stored row with its key has this value already.
    is_new: bool
    #: For a new value: the key of a stored row that has it.
    holder: bytes | None


class Preview(msgspec.Struct):
    """What an `UpsertRows` would do with its first `count` rows. Rows are identified by their position in the call."""

    count: int = 0
    #: Whether the table lacks any of their keys.
    adds_rows: bool = False
    #: The rows that would be stored with other bytes, for example with defaults. It is empty for a merge.
    completed: dict[int, bytes] = {}
    #: Why a restored row breaks a constraint.
    violations: dict[int, str] = {}
    claims: list[Claim] = []
    #: The bytes that the rows add to the state, and the room under the quota, or None if none is enforced.
    growth: float = 0
    room: int | None = None


def not_a_datastore(class_name: str) -> Refused:
    text = (
        f"the rows of {class_name} cannot be changed directly, because it is not a datastore: its log has only calls of "
        "its own commands, which every node replays; add a command that makes the change"
    )
    return Refused(text, code=NOT_A_DATASTORE).of_the_library()
