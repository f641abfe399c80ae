"""The message types of raftify-py's compiled module. An unset field is an empty object, and bytes may be given as a
list of integers."""

from collections.abc import Iterable
from typing import Any

from .._errors import InvalidArgument
from .._model.store import Buffer
from .._raftify_py import messages as _types
from ._enums import ConfChangeTransition, ConfChangeType, EntryType, MessageType

#: The types that the compiled module accepts as bytes.
Bytes = Buffer | Iterable[int]


def as_bytes(value: Any) -> Any:
    """Converts a list or tuple of integers to bytes. Anything else is returned unchanged, to be validated later."""
    if not isinstance(value, (list, tuple)):
        return value
    try:
        return bytes(value)
    except (TypeError, ValueError) as error:
        raise InvalidArgument(
            f"a list that represents bytes must contain only integers from 0 to 255: {error}"
        ) from None


class ConfChangeSingle(_types.ConfChangeSingle):
    def get_change_type(self) -> ConfChangeType:
        return ConfChangeType(self.change_type)


class ConfChangeV2(_types.ConfChangeV2):
    def get_transition(self) -> ConfChangeTransition:
        return ConfChangeTransition(self.transition)

    def set_context(self, value: Bytes) -> None:
        self.context = as_bytes(value)


class Entry(_types.Entry):
    def get_entry_type(self) -> EntryType:
        return EntryType(self.entry_type)

    def set_data(self, value: Bytes) -> None:
        self.data = as_bytes(value)

    def set_context(self, value: Bytes) -> None:
        self.context = as_bytes(value)


class SnapshotMetadata(_types.SnapshotMetadata):
    def get_conf_state(self) -> _types.ConfState:
        return self.conf_state if self.conf_state is not None else _types.ConfState()


class Snapshot(_types.Snapshot):
    def __bool__(self) -> bool:
        return self.metadata is not None and self.metadata.index > 0

    def get_metadata(self) -> _types.SnapshotMetadata:
        return self.metadata if self.metadata is not None else SnapshotMetadata()

    def set_data(self, value: Bytes) -> None:
        self.data = as_bytes(value)


class Message(_types.Message):
    def get_msg_type(self) -> MessageType:
        return MessageType(self.msg_type)

    def get_snapshot(self) -> _types.Snapshot:
        return self.snapshot if self.snapshot is not None else Snapshot()

    def set_context(self, value: Bytes) -> None:
        self.context = as_bytes(value)
