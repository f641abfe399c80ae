"""`RowCheck`: fills in and checks a row from an admin, with the schema and with the leader's class."""

import functools
from typing import NamedTuple

from msgspec import msgpack

from ..._apply.host_faults import is_from_signal_handler
from ..._apply.replies import text_of
from ..._errors import UNKNOWN_VALUE, Refused
from ..._values.types.stored_types import Member
from ..rows.row_type import RowType
from .schema_check import InvalidValue, ValueCheck


class Checked(NamedTuple):
    #: The row as it is to be stored.
    data: bytes
    #: Why it breaks a constraint that the previous row did not break.
    violation: str | None = None


class RowCheck:
    """It also checks the value of a field that is not a table. Its methods raise `InvalidValue`.

    `declared` is None if the leader's release cannot use the table or the field.
    """

    def __init__(self, where: str, members: list[Member], declared: RowType | None) -> None:
        self._where = where
        self._declared = declared
        self._schema = ValueCheck(where, members, None if declared is None else declared.row.stored)

    def checked(self, data: bytes, previous: bytes | None) -> Checked:
        if self._is_as_from_command(data, previous):
            return Checked(data)
        return self._with_violation(self._schema.checked(data), previous)

    def merged(self, previous: bytes, fields: dict[str, bytes]) -> Checked:
        return self._with_violation(self._schema.merged(previous, fields), previous)

    def overlaid(self, previous: bytes, data: bytes) -> Checked:
        return self._with_violation(self._schema.overlaid(previous, data), previous)

    def _is_as_from_command(self, data: bytes, previous: bytes | None) -> bool:
        """Whether a command could have stored exactly these bytes."""
        if self._declared is None:
            return False
        try:
            return self._declared.encode_change(self._declared.decode(data), previous) == data
        except Exception as error:
            _pass_on_node_fault(error)
            return False

    def _with_violation(self, data: bytes, previous: bytes | None) -> Checked:
        """A value of the right type can still fail in `__post_init__`. Every call that reads it would then fail too."""
        if self._declared is None:
            return Checked(data)

        try:
            value = self._declared.decode(data)
        except Exception as error:
            _pass_on_node_fault(error)
            if isinstance(error, Refused) and error.code == UNKNOWN_VALUE:  # only a newer release can check it
                return Checked(data)
            raise InvalidValue(f"the class of {self._where} cannot decode it: {text_of(error)}") from None

        try:
            self._declared.encode_change(value, previous)
        except TypeError as error:
            return Checked(data, str(error))
        return Checked(data)


def _pass_on_node_fault(error: Exception) -> None:
    if isinstance(error, MemoryError) or is_from_signal_handler(error):
        raise error


def row_check(where: str, members: list[Member], declared: RowType | None) -> RowCheck:
    """The calls of an import share one check, because it builds an encoder for each default."""
    return _cached_check(where, msgpack.encode(members), declared)


@functools.lru_cache(maxsize=16)
def _cached_check(where: str, members: bytes, declared: RowType | None) -> RowCheck:
    return RowCheck(where, msgpack.decode(members, type=list[Member]), declared)
