"""Remembers which queries of a replicated class are fast enough for the event loop. It has no I/O and no clock."""

from typing import Final

from .query import Query

#: A query faster than `_FAST_QUERY_S` runs on the event loop if it is repeated within `_REPEAT_WINDOW_S`, since the
#: state is unlikely to have changed enough to make it slow.
_FAST_QUERY_S: Final = 0.0005
_REPEAT_WINDOW_S: Final = 1.0
#: A query that blocked the event loop for `_LOOP_STALL_S` is kept off it for `_LOOP_BAN_S`.
_LOOP_STALL_S: Final = 0.1
_LOOP_BAN_S: Final = 600.0
#: The maximum number of queries whose speed is remembered, and the maximum size of each.
_MAX_REMEMBERED_QUERIES: Final = 4096
_MAX_KEY_BYTES: Final = 256


class FastQueries:
    """The queries that were fast recently, with the same part and arguments."""

    def __init__(self) -> None:
        #: By `Query.key`. For a query that has blocked the event loop, the time is in the future.
        self._last_fast_run: dict[bytes, float] = {}

    def split(self, queries: list[Query], now: float) -> tuple[list[Query], list[Query]]:
        """Returns the queries that may run on the event loop, and the others."""
        fast, others = [], []
        for query in queries:
            if len(query.prefix) + len(query.data) <= _MAX_KEY_BYTES:
                query.key = query.prefix + query.data
            last_run = self._last_fast_run.get(query.key)
            if last_run is not None and 0.0 <= now - last_run < _REPEAT_WINDOW_S:
                fast.append(query)
            else:
                others.append(query)
        return fast, others

    def record(self, finished: list[Query]) -> None:
        last_fast_run = self._last_fast_run
        for query in finished:
            key = query.key
            if not key or last_fast_run.get(key, 0.0) > query.begun:
                continue
            if query.seconds < _FAST_QUERY_S and query.result is not None:  # an abandoned query ends early
                if len(last_fast_run) >= _MAX_REMEMBERED_QUERIES:
                    last_fast_run.clear()
                last_fast_run[key] = query.begun
            else:
                last_fast_run.pop(key, None)

    def ran_on_loop(self, query: Query) -> None:
        if query.seconds >= _LOOP_STALL_S and query.key:
            self._last_fast_run[query.key] = query.begun + _LOOP_BAN_S
