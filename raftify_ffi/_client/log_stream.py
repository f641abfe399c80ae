"""Follows a cluster's committed entries, for continuous backup."""

from __future__ import annotations

from dataclasses import replace

from .._ffi.chunks import Chunk, read_chunks
from .._ffi.library import lib
from .._ffi.timeouts import milliseconds
from .caller import caller_of
from .client import RaftServiceClient
from .client_caller import ClientCaller


async def read_log(client: RaftServiceClient, first_index: int, timeout: float | None = None) -> Chunk:
    """Returns the committed entries from `first_index` on, or with 0, from the end of the log.

    It does not wait for new entries. If there are none, the chunk is empty, and a linearizable read has confirmed its
    `covered_us`. Raises `HistoryLost` if no reachable member still has the first entry.
    """
    caller = caller_of(client)
    assert isinstance(caller, ClientCaller)
    answer = await caller.request("read_log()", lib.raftify_client_read_log, first_index, milliseconds(timeout))
    return replace(next(read_chunks(answer.data)), is_from_new_stream=bool(answer.index))
