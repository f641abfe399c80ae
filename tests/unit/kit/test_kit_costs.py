"""Every call to the kit stays within the memory that it declares or reserves, on a state with large values."""

import asyncio
import random
import tracemalloc
from collections.abc import Callable
from functools import lru_cache
from typing import Any, NamedTuple

import pytest
from msgspec import msgpack

from raftify_ffi import Refused, Replicated, command, kit
from raftify_ffi._capacity.object_sizes import command_memory, contents_of
from raftify_ffi._capacity.plan import MemoryPlan, NodePlan
from raftify_ffi._classes.definition.methods import Command, Method
from raftify_ffi._classes.definition.replicated import interface_of, signature_of
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi._formats import INTERNAL_PREFIX, NEWEST_FORMAT, prefix_for
from raftify_ffi._model.call_format import read_call
from raftify_ffi._model.store import placed
from raftify_ffi.kit import Counters, Dicts, Leases, Limits, Queues, Sets, SharedState
from raftify_ffi.kit._channels.state import Channels
from raftify_ffi.kit._common.declaration import kit_part
from raftify_ffi.kit._common.values import number_in, value_of
from raftify_ffi.kit._prefixes import PrefixQuotas
from raftify_ffi.kit._queues.messages import Held, New, Put, Taker
from raftify_ffi.kit._queues.schedule import Times
from raftify_ffi.testing import RaftClusters
from support.polling import TIMEOUT

MIB = 1 << 20
SMALL_NODE = MemoryPlan(256 * MIB)
VALUE_BYTES = MIB
#: What a call may allocate regardless of its arguments and the state.
FIXED_BYTES = 300_000
#: Decoding this takes 50 times its size.
LIST = msgpack.encode([{"n": 1}] * (VALUE_BYTES // 4 - 2))
#: Python stores such a text in four bytes per character.
WIDE = "\N{GRINNING FACE}"
NAME = WIDE * 1024
PREFIX = WIDE + "k" * 16_000
MANY = [f"{number:05}" for number in range(1000)]
PARTS = {
    part.cls: name for name, part in interface_of(SharedState).in_format(NEWEST_FORMAT).parts.items() if "." not in name
}


class Node:
    def __init__(self, format: int = NEWEST_FORMAT) -> None:
        self.machine, self.format = DeterministicMachine(SharedState()), format
        self.machine.use_plan(NodePlan(SMALL_NODE))
        self.apply(self.machine.bootstrap.entry)

    def apply(self, entry: bytes) -> bytes:
        return self.machine.apply(entry, placed(1, False, self.format)(self.machine.index + 1, 1, 1000.0))

    def call(self, method: Any, *arguments: Any) -> Any:
        return signature_of(method).result(self.apply(encode(method, *arguments)))


def encode(method: Any, *arguments: Any) -> bytes:
    head = msgpack.encode([method.owner.__name__, 1, method.name])[1:]
    call = head + signature_of(method).write(arguments, {})
    if method.owner is SharedState:
        return b"\x94" + call
    return (
        prefix_for(getattr(method, "formats", None), NEWEST_FORMAT)
        + b"\x95"
        + call
        + msgpack.encode([PARTS[method.owner]])
    )


def peak_of(action: Callable[[], object]) -> int:
    tracemalloc.start()
    try:
        action()
    except Refused as error:
        if error.code == "raftify.wrong_call":
            raise
    finally:
        peak = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
    return peak


# ---- states ----------------------------------------------------------------------------------------------------------


def empty(node: Node) -> None:
    pass


def large_values(node: Node) -> None:
    keys = ["k", "k\t", *(f"w\t{number:020}" for number in range(10))]
    node.call(Dicts.write, "d", dict.fromkeys(keys, LIST), {}, dict.fromkeys(keys, 60.0))
    node.call(Dicts.pass_time, 1, 0.0, node.machine.index)


def large_cache(node: Node) -> None:
    large_values(node)
    node.call(Dicts.limit_cache, "d", 13 * MIB)


def long_keys(node: Node) -> None:
    keys = [f"{number:020}\t{PREFIX}" for number in range(150)]
    node.call(Dicts.write, "d", dict.fromkeys(keys, b"\1"), {}, dict.fromkeys(keys, 60.0))
    node.call(Dicts.pass_time, 1, 0.0, node.machine.index)


def cached_long_keys(node: Node) -> None:
    long_keys(node)
    node.call(Dicts.limit_cache, "d", 2_500_000)


def long_names(node: Node) -> None:
    for name in (number + NAME[5:] for number in MANY[:150]):
        node.call(Dicts.write, name, {"k": b"\1"}, {}, {})
        node.call(Counters.add, name, 1)
        node.call(Sets.add, name, [b"\1"])
        node.call(Limits.take, name, 1e-12, 1)
        node.call(Leases.claim, f"lock/{name}", name, 60.0)
        node.call(Queues.every, name, 60.0, name, b"")
        node.call(Channels.publish_messages, [(name, b"")])


def many_members(node: Node) -> None:
    node.call(Sets.add, "s", [b"%0200d" % number for number in range(3000)])


def large_holders(node: Node) -> None:
    for owner in MANY[:12]:
        node.call(Leases.claim, "group/g", owner, 60.0, 100, 1, "v" * VALUE_BYTES)


def large_jobs(node: Node) -> None:
    node.call(Queues.put_all, "q", [New(LIST)] * 20)


def held_jobs(node: Node) -> None:
    """Each slot of one worker has a large job."""
    large_jobs(node)
    for slot in reversed(range(20)):
        node.call(Queues.take, "q", f"w/{slot}", 60.0)
        node.machine.state.queues._busy_slots[f"w/{slot}"] = "q"


def long_reasons(node: Node) -> None:
    """Jobs 1 to 3 are dead, 4 is held with the token `TOKEN`, and 5 and 6 are waiting."""
    node.call(Queues.put_all, "q", [New(b"\1", attempts=attempts) for attempts in (1, 1, 1, 5, 5, 5)])
    for job in [node.call(Queues.take, "q", f"w{number}", 60.0) for number in range(4)]:
        node.call(Queues.fail, "q", job.number, job.token, "r" * VALUE_BYTES)
    for job in [node.call(Queues.take, "q", f"w/{number}", 60.0) for number in range(3)][:2]:
        node.call(Queues.fail, "q", job.number, job.token, "r" * VALUE_BYTES)
    assert node.call(Queues.renew, "q", 4, TOKEN, 60.0)


TOKEN = 13


def large_timers(node: Node) -> None:
    for name in MANY[:6]:
        node.call(Queues.every, name, 1.0, "q", LIST)
    node.call(Queues.pass_time, 1, 0.0, node.machine.index)


def large_messages(node: Node) -> None:
    node.call(Channels.publish_messages, [("c", LIST)] * 12)


# ---- calls -----------------------------------------------------------------------------------------------------------


class Case(NamedTuple):
    state: Callable[[Node], None]
    method: Any
    arguments: tuple[Any, ...]


def cases(state: Callable[[Node], None], *calls: tuple[Any, ...]) -> list[Case]:
    return [Case(state, method, tuple(arguments)) for method, *arguments in calls]


EVERY_MINUTE = Times(tuple(range(60)), tuple(range(24)), tuple(range(1, 32)), tuple(range(1, 13)), (0,), True)
CASES = [
    *cases(
        large_values,
        (Dicts.write, "d", {"k": LIST, "k\t": None}, {}, {}),
        (Dicts.write_each, "d", {"k": None, "k\t": b""}, [1, 1], {}),
        (Dicts.write_declared, "d", {"k": b"", "new": LIST}, [1, 1], {}, b"\x91\x80"),
        (Dicts.increment_key, "d", "k", 1, None, True),
        (Dicts.touch_key, "d", "k", 5.0),
        (Dicts.replace_key, "d", "k", LIST, None),
        (Dicts.clear_keys, "d", "", None),
        (Dicts.forget_changes,),
        (Dicts.hit_sliding_window, "d", "new", 1, 10, "k", 0.5, 5.0),
        (Dicts.hit_moving_window, "d", "k", 1, 10, 5.0, 0.0),
        (Dicts.hit_moving_window, "d", "w", 100, 10, 5.0, 0.0),
        (Dicts.limit_cache, "d", 1),
        (Dicts.pass_time, 1, 100.0, 0),
        (Dicts.get, "d", "k"),
        (Dicts.data, "d", "k"),
        (Dicts.find, "d", ["k"] * 100),
        (Dicts.contents, "d"),
        (Dicts.all_data, "d"),
        (Dicts.key_page, "d", "", None, 100),
        (Dicts.key_ttl, "d", "k"),
        (Dicts.changes_since, "d", 0),
        (Dicts.highest_version, "d"),
        (Dicts.changes_with_prefix, "d", 0, "w"),
    ),
    *cases(large_cache, (Dicts.write, "d", {"k": LIST, "new": LIST}, {}, {}), (Dicts.evict_cached_keys, "", 20 * MIB)),
    *cases(
        long_keys,
        (Dicts.clear_keys, "d", "", None),
        (Dicts.pass_time, 1, 100.0, 0),
    ),
    *cases(cached_long_keys, (Dicts.limit_cache, "d", 1), (Dicts.evict_cached_keys, "", 20 * MIB)),
    *cases(
        long_names,
        (Dicts.names,),
        (Dicts.name_page, "", None, 1000),
        (Counters.counter_page, "", None, 1000),
        (Sets.set_page, "", None, 1000),
        (Limits.limit_page, "", None, 1000),
        (Limits.limit_scan, "", None, 1000),
        (Leases.lease_page, "", "", None, 1000),
        (Leases.lease_summary, 1000),
        (Queues.names,),
        (Queues.queue_page,),
        (Queues.timer_page,),
        (Channels.channel_page, "", None, 1000),
        (SharedState.prefix_usage,),
    ),
    *cases(many_members, (Sets.contents, "s"), (Sets.member_page, "s")),
    *cases(
        large_holders,
        (Leases.break_lease, "group/g"),
        (Leases.renew, MANY),
        (Leases.release, MANY),
        (Leases.pass_time, 1, 100.0, 100),
        (Leases.holders, "group/g"),
        (Leases.members, "group/g"),
        (Leases.leader, "group/g"),
        (Leases.claimants,),
        (Leases.claimant_page, "group/g", 0, 100),
    ),
    *cases(
        large_jobs,
        (Queues.take, "q", "w", 5.0),
        (Queues.take_all, "q", [Taker(name, 5.0) for name in MANY[:20]]),
        (Queues.take_all, "q", [Taker("w", 5.0)] * 3),
        (Queues.take_from_queues, ["q"], Taker("w", 5.0), 20),
        (Queues.job_page, "q", "waiting"),
        (Queues.job_numbered, "q", 1),
    ),
    *cases(
        held_jobs,
        (Queues.take_all, "q", [Taker("w/0", 5.0)] * 50),
        (Queues.take_from_queues, ["q"], Taker("w", 5.0), 20),
        (Queues.leave_queues, "w", 20),
        (Queues.listener, "w/0"),
    ),
    *cases(
        long_reasons,
        (Queues.put, "q", LIST),
        (Queues.put_job_at, "q", Put(New(LIST)), 2000.0),
        (Queues.take, "q", "w", 5.0),
        (Queues.leave, "q", "w/2"),
        (Queues.renew, "q", 4, TOKEN, 5.0),
        (Queues.renew_jobs, "q", [(Held(4, TOKEN), 5.0)] * 20),
        (Queues.done, "q", 4, TOKEN),
        (Queues.done_all, "q", [Held(4, TOKEN)] * 20),
        (Queues.done_late, "q", 5, 1),
        (Queues.fail, "q", 4, TOKEN, "r" * VALUE_BYTES),
        (Queues.dead_letter_job, "q", 4, TOKEN, ""),
        (Queues.revive, "q", 2),
        (Queues.remove, "q", 2),
        (Queues.purge_jobs, "q", ["dead", "waiting"]),
        (Queues.delete, "q"),
        (Queues.dead_letters, "q"),
    ),
    *cases(
        large_timers,
        (Queues.every, "00001", 2.0, "q", LIST),
        (Queues.at, "00001", 2000.0, "q", LIST),
        (Queues.cron, "00001", EVERY_MINUTE, "q", LIST),
        (Queues.schedule_timer, "00001", 2.0, "q", LIST),
        (Queues.cancel_timer, "00001"),
        (Queues.pass_time, 1, 100.0, 0),
        (Queues.all_timers,),
        (Queues.timer_named, "00001"),
    ),
    *cases(
        large_messages, (Channels.delete_messages, "c"), (Channels.forget_messages,), (Channels.messages_after, "c", 0)
    ),
    # These calls multiply their arguments.
    *cases(
        empty,
        (Dicts.write, NAME, dict.fromkeys(MANY[:300], b"\1"), {}, dict.fromkeys(MANY[:300], 5.0)),
        (Dicts.write, "d", dict.fromkeys(MANY, b"\1"), {}, dict.fromkeys(MANY, 5.0)),
        (Sets.add, NAME, [name.encode() for name in MANY]),
        (Sets.discard, NAME, [name.encode() for name in MANY]),
        (Queues.put_all, NAME, [New(b"", delay=5.0)] * 300),
        (Queues.put_jobs, NAME, [Put(New(b"", delay=5.0), 5.0, key) for key in MANY[:300]]),
        (Queues.put_jobs, "q", [Put(New(b"", delay=5.0), 5.0, key) for key in MANY]),
        (Queues.take_all, NAME, [Taker(name, 5.0, 5.0) for name in MANY[:300]]),
        (Queues.take_from_queues, MANY, Taker(NAME, 5.0, 5.0), 1000),
        (Queues.expire_queue, NAME, 5.0),
        (Queues.throttle_timers, MANY),
        (Queues.evict_fired_timers, MANY),
        (Limits.evict_idle_limits, MANY),
        (Channels.evict_channel_messages, MIB),
        (Leases.claim, NAME, NAME, 5.0, 1, 1, "v" * VALUE_BYTES + WIDE),
        (Limits.take, NAME, 1.0, 1),
        (Limits.reserve_permits, "l", 1.0, 1, [(1, None)] * 1000),
        (Limits.cancel_permits, "l", 1, [(1000, 1)] * 1000),
        (Limits.reset_limit, NAME),
        (Counters.add, NAME, 1),
        (Counters.set, NAME, 1),
        (Channels.publish_messages, [(name, b"\1") for name in MANY]),
        (PrefixQuotas.set_prefix_quota, "p", 1),
    ),
]
#: The queries that return a fixed amount of data, or a fixed amount for each argument, and copy none.
SMALL_QUERIES = {
    Channels: "channel_head",
    Counters: "value",
    Dicts: "cache_info evictable_cache_size key_count newest newest_with_prefix",
    Leases: "has head latest_break token turn",
    Limits: "limit_schedule",
    Queues: "counts estimated_firings head is_called last_job_date queue_totals turn",
    Sets: "has size",
}


def cases_of(kind: str) -> list[Any]:
    found = (case for case in CASES if case.method.what == kind)
    return [pytest.param(case, id=f"{case.method.name}-{case.state.__name__}") for case in found]


def methods_of(cls: type[Any]) -> list[Any]:
    return [method for method in vars(cls).values() if isinstance(method, Method)]


def test_every_method_of_the_kit_is_measured() -> None:
    measured = {case.method for case in CASES}
    measured |= {getattr(cls, name) for cls, names in SMALL_QUERIES.items() for name in names.split()}
    assert {method for cls in (SharedState, *PARTS) for method in methods_of(cls)} == measured


def test_a_command_of_the_kit_must_declare_its_cost() -> None:
    with pytest.raises(TypeError, match=r"Stack.pop must declare the memory that it needs"):

        @kit_part
        class Stack(Replicated):
            @command
            def pop(self) -> None:
                pass


def declared_memory(method: Command[Any, Any, Any], entry: bytes, state: Any) -> int:
    """Alarms may need as much as their part's most expensive command."""
    if method.name == "pass_time":
        costs = [one.cost for one in methods_of(method.owner) if getattr(one, "cost", None)]
        return max(cost.value_copies * VALUE_BYTES + cost.step_bytes for cost in costs)
    cost, entry = method.cost, entry.removeprefix(INTERNAL_PREFIX)
    arguments = signature_of(method).peek(read_call(entry).arguments)
    growth = cost.growth(*arguments) if cost.growth else 0
    result = cost.result(getattr(state, PARTS[method.owner]), *arguments) if cost.result else 0
    return (
        command_memory(contents_of(entry), len(entry), cost.value_copies * VALUE_BYTES + cost.step_bytes)
        + growth
        + 2 * result
    )


@pytest.mark.parametrize("case", cases_of("command"))
def test_a_command_keeps_to_its_declared_cost(case: Case) -> None:
    case.state(node := Node())
    entry = encode(case.method, *case.arguments)
    declared = declared_memory(case.method, entry, node.machine.state)
    assert peak_of(lambda: node.apply(entry)) <= declared + FIXED_BYTES


@lru_cache(maxsize=1)
def read_only_node(state: Callable[[Node], None]) -> Node:
    state(node := Node())
    return node


@pytest.mark.xdist_group("kit_query_costs")
@pytest.mark.parametrize("case", cases_of("query"))
def test_a_query_reserves_the_memory_for_its_result(case: Case) -> None:
    node = read_only_node(case.state)
    entry, reserved = encode(case.method, *case.arguments), []
    peak = peak_of(lambda: node.machine.query(entry, lambda: reserved.append(node.machine.work.used)))
    assert peak <= max(*reserved, SMALL_NODE.small_result) + SMALL_NODE.small_result
    assert node.machine.work.used == 0


def test_the_declared_cost_of_a_small_command_fits_the_smallest_node() -> None:
    for method in (method for cls in PARTS for method in methods_of(cls) if getattr(method, "cost", None)):
        stored = method.cost.value_copies * SMALL_NODE.max_proposal_size + method.cost.step_bytes
        assert stored + 1600 * SMALL_NODE.small_command < SMALL_NODE.work, method


@pytest.mark.parametrize("format", range(2, NEWEST_FORMAT + 1))
def test_an_increment_of_a_list_is_refused_without_decoding_it(format: int) -> None:
    large_values(node := Node(format))
    assert peak_of(lambda: node.call(Dicts.increment_key, "d", "k", 1, None, True)) < 2 * VALUE_BYTES
    with pytest.raises(Refused, match="does not hold an integer"):
        node.call(Dicts.increment_key, "d", "k", 1, None, True)


@pytest.mark.parametrize("seed", [1])
def test_a_number_is_recognised_exactly_if_it_decodes_to_one(seed: int) -> None:
    rng = random.Random(seed)
    assert number_in(b"") is None
    for data in (bytes([first]) + rng.randbytes(length) for first in range(256) for length in range(11)):
        value = value_of(data)
        assert repr(number_in(data)) == repr(value if type(value) in (int, float) else None)


@pytest.mark.parametrize(("format", "copies"), [(3, 10), (4, 6)])
def test_a_worker_that_is_listed_many_times_gets_fewer_copies_from_format_4(format: int, copies: int) -> None:
    large_jobs(node := Node(format))
    jobs = node.call(Queues.take_all, "q", [Taker("w", 5.0)] * 10 + [Taker("other", 5.0)])
    assert [job.number for job in jobs if job] == [1] * copies + [2]


@pytest.mark.parametrize(("format", "length"), [(3, VALUE_BYTES), (4, 65_536)])
def test_a_long_reason_is_shortened_from_format_4(format: int, length: int) -> None:
    long_reasons(node := Node(format))
    assert [len(one.reason) for one in node.machine.state.queues.dead_letters("q")] == [length] * 3


@pytest.mark.parametrize(("format", "values"), [(3, 12), (4, 4)])
def test_breaking_a_lease_ends_all_claims_however_large_their_values(format: int, values: int) -> None:
    large_holders(node := Node(format))
    broken = node.call(Leases.break_lease, "group/g")
    assert (len(broken), sum(bool(one.value) for one in broken), node.machine.state.leases.claims) == (12, values, {})


@pytest.mark.parametrize(("format", "pages"), [(3, [150]), (4, [33, 33, 33, 33, 18])])
def test_long_keys_are_cleared_in_more_steps_from_format_4(format: int, pages: list[int]) -> None:
    long_keys(node := Node(format))
    counts, after = [], None
    while not counts or after is not None:
        count, after = node.call(Dicts.clear_keys, "d", "", after)
        counts.append(count)
    assert counts == pages


async def test_workers_that_ask_together_all_get_their_large_jobs(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1, state_quota=32 * MIB)
    queue = kit.on(cluster.leader.raft).within(TIMEOUT).queue("q")
    for number in range(6):
        await queue.put(bytes([number]) * 3 * MIB)
    jobs = await asyncio.gather(*(queue.take(timeout=0, lease=600) for _ in range(6)))
    assert sorted(job.value[0] for job in jobs) == [*range(6)]
    assert all(await asyncio.gather(*(job.done() for job in jobs)))
