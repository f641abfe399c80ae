"""Connects a `TableAdmin` to machines that have no node."""

from typing import Any

from msgspec import msgpack

from raftify_ffi._admin.table_admin import TableAdmin
from raftify_ffi._errors import Refused, apply_error
from raftify_ffi._formats import ADMIN_PREFIX
from raftify_ffi._machine.admin_reads import answer_admin_query
from raftify_ffi._model.prepare import Reply
from raftify_ffi._tables.keys import encode_int
from support.replicated.datastores import Pair

key = encode_int
encoded = msgpack.encode


def by_hand(**call: Any) -> bytes:
    return ADMIN_PREFIX + msgpack.encode(call)


class _Connection:
    """The follower answers the queries."""

    def __init__(self, pair: Pair) -> None:
        self._pair = pair

    async def query(self, data: bytes, /, *, timeout: Any = None) -> bytes:
        return answer_admin_query(self._pair.follower, data)

    async def propose(self, data: bytes, /, *, timeout: Any = None) -> bytes:
        (outcome,) = self._pair.commit(data)
        if isinstance(outcome, Refused):
            raise apply_error(outcome.to_text(), committed=False)
        if isinstance(outcome, Reply):
            return outcome.result
        assert isinstance(outcome, bytes), outcome
        return outcome


def admin_of(pair: Pair) -> TableAdmin:
    return TableAdmin(_Connection(pair))
