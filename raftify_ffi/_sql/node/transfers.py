"""`Transfer`: a result that a node sends in batches, from a query or from a statement of the open transaction."""

import os
from typing import Final, overload

from ..._errors import Refused
from ..errors import CURSOR_LOST, sql_error
from ..format import BATCH_BYTES, BatchHeader, RequestHeader, write_batch
from .limits import WriteLimits

_CURSOR_ID_BYTES: Final = 8


@overload
def batch_bytes(header: RequestHeader) -> int: ...
@overload
def batch_bytes(header: None) -> None: ...
def batch_bytes(header: RequestHeader | None) -> int | None:
    """Returns the size of the batches for a request, or None if its client needs the whole result in one reply."""
    return None if header is None else min(header.batch_bytes, BATCH_BYTES)


def cursor_lost() -> Refused:
    return Refused("this node does not have the rest of the result; repeat the query", code=CURSOR_LOST)


class Transfer:
    """Numbers the batches of one result, and limits their total size."""

    def __init__(self, limits: WriteLimits) -> None:
        self._max_bytes = limits.max_result_bytes
        self._sent_bytes = 0
        #: The header of the latest batch. None before the first batch, and after the last.
        self.header: BatchHeader | None = None
        #: The latest reply, in case the request for it is retried.
        self._reply = b""

    def reply(self, answer: bytes, has_more_rows: bool) -> bytes:
        """Returns the reply with the next batch. Raises `Refused` if the result has become too large."""
        previous, self.header, self._reply = self.header, None, b""
        self._sent_bytes += len(answer)
        if self._sent_bytes > self._max_bytes:
            raise sql_error(
                f"the result exceeded max_result_bytes={self._max_bytes}; ask for less at a time, with LIMIT, or raise "
                "that setting of SqliteStore",
                "DataError",
            )
        if not has_more_rows:
            return answer
        if previous is None:
            self.header = BatchHeader(os.urandom(_CURSOR_ID_BYTES), 0)
        else:
            self.header = BatchHeader(previous.cursor, previous.number + 1)
        self._reply = write_batch(self.header, answer)
        return self._reply

    @property
    def kept_bytes(self) -> int:
        return len(self._reply)

    def is_next(self, after: BatchHeader | None) -> bool:
        """Returns whether a request asks for the batch that has not been read yet."""
        return after is not None and after == self.header

    def repeated_reply(self, after: BatchHeader | None) -> bytes | None:
        """Returns the latest reply, if that is what a request asks for."""
        return self._reply if after is not None and BatchHeader(after.cursor, after.number + 1) == self.header else None
