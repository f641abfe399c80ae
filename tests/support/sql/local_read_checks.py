"""Counts the barriers of local reads, and checks the history of `programs/local_reads_client.py` against their guarantees.

All times are those of `time.monotonic`, which the processes of a machine share.
"""

import math
import threading
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import accumulate
from typing import Any, NamedTuple
from unittest.mock import patch

from raftify_ffi._calls.call_marks import LatestCall
from raftify_ffi._sql.local import node, queries

MAX_BARRIER_AGE_S = 1.0
#: The file of the process that only writes.
WRITER = "writer"
#: Each write changes several pages, which agree only in a whole, committed state.
SCHEMA = """
CREATE TABLE counter (value INTEGER NOT NULL, shape INTEGER);
CREATE TABLE shares (id INTEGER PRIMARY KEY, amount INTEGER, padding BLOB);
CREATE VIEW shape AS SELECT 0 AS version;
CREATE TRIGGER share AFTER UPDATE OF value ON counter BEGIN
    INSERT INTO shares VALUES (new.value % 40, new.value - old.value, randomblob(new.value % 7 * 900))
    ON CONFLICT DO UPDATE SET amount = amount + excluded.amount, padding = excluded.padding;
END;
INSERT INTO counter VALUES (0, 0);
"""
SELECT = "SELECT value, value = (SELECT total(amount) FROM shares) AND shape = (SELECT version FROM shape) FROM counter"

_serves = node.Barrier.serves
#: Patches that each skip the barrier after one kind of event.
MISTAKES = {
    "the scope's start": patch.object(
        node.Barrier, "serves", lambda self, began: began < math.inf and _serves(self, 0)
    ),
    "a kit call": patch.object(LatestCall, "ended", lambda _: None),
    "the age limit": patch.object(node, "_MAX_BARRIER_AGE_S", math.inf),
}


@contextmanager
def exact_barriers() -> Iterator[None]:
    """Makes the number of barriers independent of the machine's load, and of earlier tests.

    No barrier expires or times out, and the calls of threads that other tests have left do not outdate one.
    Run one query before you count: a client's first barrier checks the node with remote calls, which outdate it.
    """
    other_threads = set(threading.enumerate()) - {threading.current_thread()}
    mark_call = LatestCall.ended

    def mark_own_call(latest: LatestCall) -> None:
        if threading.current_thread() not in other_threads:
            mark_call(latest)

    with (
        patch.object(node, "_MAX_BARRIER_AGE_S", math.inf),
        patch.object(queries, "BARRIER_TIMEOUT_S", math.inf),
        patch.object(LatestCall, "ended", mark_own_call),
    ):
        yield


def barriers_of_three_queries(execute: Callable[[str], Any]) -> int | None:
    """Returns None if they go over the network. `execute` returns a cursor."""
    with patch.object(node.LocalNode, "take_barrier", autospec=True, side_effect=node.LocalNode.take_barrier) as taken:
        counts = [execute("SELECT 1").connection._local.queries for _ in range(3)]
    return taken.call_count if counts[2] - counts[0] == 2 else None


class Write(NamedTuple):
    ended: float
    value: int


class Read(NamedTuple):
    ended: float
    value: int
    #: The query must see everything that was known before this event, which happened at the time `since`.
    event: str
    since: float
    #: The value that its connection had read before.
    previous: int
    is_whole: bool
    is_local: bool


def violations(events: Sequence[Read | Write], restores: Sequence[tuple[float, float]]) -> Iterator[str]:
    """Yields each read that breaks a guarantee.

    A restore loses writes. `restores` has the start of each, and the time when the counter had passed all lost values.
    """
    ordered = sorted(events, key=lambda event: event.ended)
    times, highest = [event.ended for event in ordered], [0, *accumulate((event.value for event in ordered), max)]
    for read in (event for event in ordered if isinstance(event, Read)):
        if not read.is_whole:
            yield f"saw a state that was never committed: {read}"
        if read.value < read.previous:
            yield f"went back in time: {read}"
        known = highest[bisect_left(times, read.since)]
        if read.value < known and not any(read.ended > began and read.since < ended for began, ended in restores):
            yield f"missed the value {known}, which was known before {read.event}: {read}"


def add_functions(db: Any) -> None:
    """The nodes' `on_connect`. The clients do not have its function."""
    db.create_function("only_on_nodes", 0, lambda: 1)
