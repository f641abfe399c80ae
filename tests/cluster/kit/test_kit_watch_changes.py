"""The ready parts name each query whose answer a command changes. Nobody else is asked again, so none may be left
out."""

import itertools
import random
from collections.abc import Callable, Iterable
from typing import Any

import pytest

from raftify_ffi import Refused, Replicated
from raftify_ffi.kit import Leases
from raftify_ffi.kit._counters import Counters
from raftify_ffi.kit._dicts import history as dict_history
from raftify_ffi.kit._dicts.state import Dicts
from raftify_ffi.kit._leases.state import ANY
from raftify_ffi.kit._limiters.state import Limits
from raftify_ffi.kit._queues.messages import STATES, New, Put, Taker
from raftify_ffi.kit._queues.state import Queues
from raftify_ffi.kit._sets import Sets
from support.kit.clock import later

NAMES = ["a", "b"]
WHO = ["ann", "bob", "eve", "dan", "kim"]
LEVELS = [0, 1, 2, 5, 61, 62]

SLOTS = [f"{worker}/0" for worker in WHO]


def on_leases(leases: Leases, draw: random.Random) -> None:
    name, owners = draw.choice(NAMES), draw.sample(WHO, draw.randrange(4))
    match draw.randrange(6):
        case 5:
            leases.break_lease(name)
        case 0 | 1:
            together = draw.choice([1, 1, 1, 2])
            leases.claim(name, draw.choice(WHO), 5.0, draw.choice([1, 2, ANY]), together, wait=draw.random() < 0.9)
        case 2:
            leases.release(owners)
        case 3:
            leases.renew(owners)
        case 4:
            later(leases, draw.choice([1.0, 3.0, 9.0]))


def on_queues(queues: Queues, draw: random.Random) -> None:
    queue, worker = draw.choice(NAMES), draw.choice(WHO)
    held = [(job.number, job.token) for state in STATES.values() for job in queues._scan_jobs(queue, state, 0)]
    number, token = draw.choice(held) if held else (0, 0)
    match draw.randrange(17):
        case 12 | 13:
            taker = Taker(worker, draw.choice([3.0, 5.0]), draw.choice([0.0, 4.0, 4.0]))
            queues.take_from_queues(draw.sample(NAMES, 2), taker, 2, direct=True)
        case 14:
            queues.leave_queues(worker, 2)
        case 15:
            queues.put_jobs(queue, [Put(New(b""), 2.0)])
        case 16:
            queues.purge_jobs(queue, ["waiting", "taken"])
        case 0:
            queues.put(queue, b"", draw.randrange(2), draw.choice([0.0, 0.0, 3.0]), draw.choice([1, 5]))
        case 1:
            queues.put_all(queue, [New(b"", attempts=2000), New(b"", 1)])
        case 2 | 3:
            queues.take(queue, worker, 5.0, draw.choice([0.0, 4.0]))
        case 4:
            queues.take_all(queue, [Taker(one, 5.0, 4.0) for one in draw.sample(WHO, 3)])
        case 5:
            queues.leave(queue, worker)
        case 6:
            queues.done(queue, number, token)
        case 7:
            queues.fail(queue, number, token, "", draw.choice([0.0, 2.0]))
        case 8:
            queues.revive(queue, number)
        case 9:
            queues.remove(queue, number)
        case 10:
            queues.every(queue, 7.0, queue, b"x")
        case 11 if draw.random() < 0.3:
            queues.delete(queue)
        case _:
            later(queues, draw.choice([1.0, 3.0, 9.0]))


def on_dicts(shared: Dicts, draw: random.Random) -> None:
    keys = draw.sample(WHO, draw.randrange(3))
    values = {key: draw.choice([None, b"1", b"2"]) for key in keys}
    if draw.random() < 0.2:
        later(shared, draw.choice([1.0, 3.0, 9.0]))
    else:
        versions = {draw.choice(WHO): 0} if draw.random() < 0.3 else {}
        shared.write(draw.choice(NAMES), values, versions, dict.fromkeys(keys, 4.0) if draw.random() < 0.5 else {})


def on_limits(limits: Limits, draw: random.Random) -> None:
    name = draw.choice(NAMES)
    (reservation,) = limits.reserve_permits(name, draw.choice([0.01, 0.01, 0.02]), 1, [(1, None)])
    if draw.random() < 0.3:
        limits.cancel_permits(name, reservation.queue, [(reservation.ticket, 1)])
    elif draw.random() < 0.1:
        limits.reset_limit(name)


def on_counters(counters: Counters, draw: random.Random) -> None:
    draw.choice([counters.add, counters.set])(draw.choice(NAMES), draw.randrange(-1, 2))


def on_sets(sets: Sets, draw: random.Random) -> None:
    draw.choice([sets.add, sets.discard])(draw.choice(NAMES), [draw.choice([b"1", b"2"])])


#: For each part: what does something to it, and the arguments of its queries.
PARTS: dict[type[Any], tuple[Callable[[Any, random.Random], None], dict[str, Iterable[tuple[Any, ...]]]]] = {
    Leases: (
        on_leases,
        {
            "latest_break": [()],
            "token": [(owner,) for owner in WHO],
            "head": [*itertools.product(NAMES, LEVELS)],
            **{query: [(name,) for name in NAMES] for query in ("holders", "leader", "members")},
        },
    ),
    Queues: (
        on_queues,
        {
            "is_called": [*itertools.product(NAMES, [*WHO, *SLOTS])],
            "listener": [(slot,) for slot in SLOTS],
            "head": [*itertools.product(NAMES, LEVELS)],
        },
    ),
    Dicts: (
        on_dicts,
        {
            "data": [*itertools.product(NAMES, WHO)],
            "newest_with_prefix": [*itertools.product(NAMES, [WHO[0], "x"])],
            **{query: [("a",), ("b",), ("none",)] for query in ("all_data", "newest")},
        },
    ),
    Limits: (on_limits, {"limit_schedule": [(name,) for name in NAMES]}),
    Counters: (on_counters, {"value": [(name,) for name in NAMES]}),
    Sets: (on_sets, {query: [(name,) for name in NAMES] for query in ("size", "contents")}),
}


@pytest.mark.parametrize("kind", PARTS)
def test_a_command_names_every_query_whose_answer_it_changes(
    kind: type[Replicated], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dict_history, "_MAX_KEPT_CHANGES", 4)
    step, queries = PARTS[kind]
    assert queries.keys() == kind.__dict__["_NAMED_CHANGES"]
    asked = [(name, *arguments) for name, rows in queries.items() for arguments in rows]
    changed = 0
    for seed in range(40):
        part, draw = kind(), random.Random(seed)
        before = {query: getattr(part, query[0])(*query[1:]) for query in asked}
        for number in range(150):
            named = part.raft._changed = set()
            part.raft._prefix_lengths = {1, len(WHO[0])}
            try:
                step(part, draw)
            except Refused:
                pass
            after = {query: getattr(part, query[0])(*query[1:]) for query in asked}
            others = {query for query in asked if after[query] != before[query]}
            missed = {query for query in others - named if (query[0], ...) not in named}
            assert () in named or not missed, f"seed {seed}, step {number}: {missed}"
            changed += len(others)
            before = after
    assert changed > 500
