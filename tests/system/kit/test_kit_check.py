"""`check` finds the kit's parts deterministic (docs/guides/deterministic-classes.md)."""

from typing import Any

import pytest

from raftify_ffi import Timed
from raftify_ffi.kit import SharedState
from raftify_ffi.kit._counters import Counters
from raftify_ffi.kit._dicts.state import Dicts
from raftify_ffi.kit._limiters.state import Limits
from raftify_ffi.kit._queues.cron import times_of
from raftify_ffi.kit._queues.state import Queues
from raftify_ffi.kit._sets import Sets
from raftify_ffi.testing import at, check


@pytest.mark.deep
def test_queues_dicts_and_the_small_parts_pass_the_test_kit() -> None:
    queues, dicts = at("queues"), at("dicts")

    def time_passes(part: Any, *moments: float) -> list[Any]:
        return [part.call(Timed.pass_time, 1, moment, 1 << 40) for moment in moments]

    check(
        SharedState,
        [
            queues.call(Queues.put, "mail", b"a", 1),
            queues.call(Queues.put, "mail", b"b", 2, attempts=1),
            queues.call(Queues.put, "mail", b"c", delay=5.0),
            queues.call(Queues.every, "cleanup", 7.0, "mail", b"d"),
            queues.call(Queues.cron, "night", times_of("0 3 * * *"), "mail", b"e"),
            queues.call(Queues.at, "launch", 5e9, "mail", b"f"),
            queues.call(Queues.take, "mail", "ann", 2.0),
            queues.call(Queues.take, "mail", "bob", 2.0),
            queues.call(Queues.take, "mail", "cid", 2.0, 9.0),
            *time_passes(queues, 0.0, 3.0, 6.0, 9.0, 20.0),
            queues.call(Queues.fail, "mail", 1, 1, "no"),
            queues.call(Queues.revive, "mail", 2),
            queues.call(Queues.leave, "mail", "ann"),
            queues.call(Queues.counts, "mail"),
            queues.call(Queues.counts, "mial"),
            queues.call(Queues.delete, "mail"),
            dicts.call(Dicts.write, "config", {"a": b"1", "b": b"2"}, {"a": 0}, {"a": 5.0}),
            dicts.call(Dicts.write, "config", {"c": b"3"}, {"a": 0}, {}),
            *time_passes(dicts, 0.0, 6.0),
            dicts.call(Dicts.changes_since, "config", 0),
            dicts.call(Dicts.contents, "config"),
            at("counters").call(Counters.add, "visits", 5),
            at("sets").call(Sets.add, "seen", [b"x", b"y", b"z"]),
            at("sets").call(Sets.discard, "seen", [b"y"]),
            at("sets").call(Sets.contents, "seen"),
            at("limits").call(Limits.take, "mail", 3.0, 1),
            at("limits").call(Limits.take, "mail", 3.0, 1),
        ],
    )
