"""Lets a reader notice that the state was replaced between two of its queries.

A reader that fetches only what has changed assumes that each state continues the previous one. A repair breaks that
assumption. So does any snapshot, or another node, if the replicas have diverged. Such a reader wraps its queries in the
library's query `with_state_id`, whose result also identifies the state that produced it.
"""

import secrets
from typing import Final, NamedTuple

from msgspec import msgpack

from ..._context.moment import Moment
from .interface import LIBRARY

#: A call of `with_state_id`, up to its arguments, which are the wrapped call.
_QUERY_PREFIX: Final = b"\x94" + b"".join(map(msgpack.encode, (LIBRARY, 1, "with_state_id")))
#: Starts a result that has a state id. MessagePack never uses this byte.
_RESULT_PREFIX: Final = b"\xc1"
_RESTORE_ID_BYTES: Final = 8
_VERSION_BYTES: Final = 8
_INDEX_BYTES: Final = 8


class StateId(NamedTuple):
    #: Differs between nodes, and changes when a node restores a snapshot or activates another class version.
    instance: bytes
    #: The index of the cluster's latest repair, or 0. A catch-up snapshot that has replaced a diverged state on this
    #: node counts as a repair.
    repair_index: int


def new_restore_id() -> bytes:
    return secrets.token_bytes(_RESTORE_ID_BYTES)


def result_prefix(moment: Moment, repair_index: int) -> bytes:
    """Returns the start of a result of `with_state_id`."""
    instance = moment._restore_id.ljust(_RESTORE_ID_BYTES) + moment.version.to_bytes(_VERSION_BYTES, "big")
    return _RESULT_PREFIX + instance + repair_index.to_bytes(_INDEX_BYTES, "big")


def wrap_query(query: bytes) -> bytes:
    return _QUERY_PREFIX + query


def unwrap_query(data: bytes) -> bytes | None:
    """Returns the call inside a `with_state_id` query, or None for any other query."""
    return data[len(_QUERY_PREFIX) :] if data.startswith(_QUERY_PREFIX) else None


def split_result(data: bytes) -> tuple[StateId, bytes]:
    """Returns the state id of a result, and the result of the wrapped call."""
    middle = len(_RESULT_PREFIX) + _RESTORE_ID_BYTES + _VERSION_BYTES
    end = middle + _INDEX_BYTES
    return StateId(data[len(_RESULT_PREFIX) : middle], int.from_bytes(data[middle:end], "big")), data[end:]
