"""The commands that are accepted at the quota add a bounded amount of data, and more only if the node has the memory."""

import random
from collections.abc import Callable
from contextlib import suppress
from itertools import product
from typing import Any

import pytest

from raftify_ffi import QuotaExceeded, Refused
from raftify_ffi._capacity.plan import AMPLE_PLAN, MemoryPlan, NodePlan
from raftify_ffi._classes.definition.methods import Command
from raftify_ffi._classes.definition.replicated import interface_of, signature_of
from raftify_ffi._formats import NEWEST_FORMAT
from raftify_ffi._model.prepare import PrepareBatch, Proposal
from raftify_ffi._node.classes.alarm_clock import internal_call
from raftify_ffi.kit import SharedState
from raftify_ffi.kit._common import declaration
from raftify_ffi.kit._queues.messages import Held, New, Put, Taker
from raftify_ffi.kit._queues.schedule import Times
from raftify_ffi.kit._queues.zones import Zone
from support.replicated.replica import Replica

MIB = 1 << 20
DAY = 86_400.0
HOURLY = Times((0,), tuple(range(24)), tuple(range(1, 32)), tuple(range(1, 13)), tuple(range(7)), False)
#: Its default quota is below the states of these tests, so it has no spare memory.
TINY_PLAN = NodePlan(MemoryPlan(160_000))
ALLOWANCE_BYTES = 8000
NAMES = [f"old {number}" for number in range(20)]
#: Every command of the kit that a client can call.
COMMANDS = [
    (name, method.name)
    for name, part in interface_of(SharedState).in_format(NEWEST_FORMAT).parts.items()
    for method in vars(part.cls).values()
    if isinstance(method, Command) and not method.name.startswith(("evict_", "throttle_", "pass_time"))
]


class Leader:
    def __init__(self, plan: NodePlan) -> None:
        self.replica = Replica(SharedState, format=NEWEST_FORMAT)
        self.machine = self.replica.machine
        self.machine.use_plan(plan)
        self.is_full = False

    def set_quota(self, quota: int) -> None:
        self.machine.size.set_limit(quota, True)
        self.is_full = self.machine.state_size() >= quota

    def method(self, part: str, name: str) -> Any:
        return getattr(type(getattr(self.machine.state, part)), name)

    def entry(self, part: str, name: str, *arguments: Any) -> bytes:
        return internal_call(self.machine, (part,), self.method(part, name), *arguments)

    def verdicts(self, *entries: bytes) -> list[Any]:
        proposals = [Proposal(entry, None) for entry in entries]
        batch = PrepareBatch(proposals, 0.0, 1, NEWEST_FORMAT, self.is_full, 0, lambda: None)
        return self.machine.judge(batch, self.machine.frees_space)

    def call(self, part: str, name: str, *arguments: Any) -> Any:
        """Applies a command if the leader accepts it. Returns None if it must wait."""
        (verdict,) = self.verdicts(entry := self.entry(part, name, *arguments))
        if isinstance(verdict, Exception):
            raise verdict
        return signature_of(self.method(part, name)).result(self.replica.apply(entry)) if verdict is entry else None

    def end_short_waits(self) -> None:
        for at in (self.machine.index, self.machine.index + 1):
            self.call("queues", "pass_time", 1, float(at), self.machine.index)


def populate(leader: Leader) -> list[tuple[str, int, int]]:
    """Stores something small under each name in each part. Returns a held job of each queue."""
    call, held = leader.call, []
    for name in NAMES:
        call("dicts", "write", name, {"key": b"\1"}, {}, {})
        call("sets", "add", name, [b"\1"])
        call("counters", "add", name, 1)
        call("leases", "claim", name, name, DAY)
        call("limits", "take", name, 1e-12, 1)
        call("_channels", "publish_messages", [(name, b"\1")])
        call("queues", "every", name, DAY, name, b"\1")
        call("queues", "put_jobs", name, [Put(New(b"\1"), None, "key"), *[Put(New(b"\1"))] * 3])
        job = call("queues", "take", name, name, DAY)
        held.append((name, job.number, job.token))
    return held


def careless_arguments(rng: random.Random, wait: float, queue: str, number: int, token: int) -> dict[str, Any]:
    """Returns a value for each name that a parameter of the kit has. Each is either stored already, or new and long.

    A name such as `claim.wait` applies only to that command.
    """
    fresh = rng.randbytes(450).hex()

    def either(old: Any, new: Any = fresh) -> Any:
        return new if rng.random() < 0.4 else old

    name, key, data = either(queue), either("key"), either(b"\1", fresh.encode())
    ttl = either(DAY, None)
    taker, put = Taker(either(queue), wait, wait), Put(New(data), DAY, key)
    zone = Zone(fresh[:20], 0, tuple((week * 7 * int(DAY), 0) for week in range(100)))
    values = {
        "name queue": name,
        "owner worker": taker.worker,
        "value reason previous": fresh * 5,
        "ttl seconds date now delay": DAY,
        "wait lease": wait,
        "room together count burst amount attempt attempts priority cancel_permits.queue": 1,
        "round_robin direct overlap create": True,
        "after up_to": None,
        "limit max_size quota": MIB,
        "times schedule": HOURLY,
        "put_all.jobs": [put.job],
        "put_jobs.jobs": [put],
        "done_all.jobs": [Held(number, token)],
        "renew_jobs.jobs": [(Held(number, token), DAY)],
        "claim.wait": wait > 1,
        "key": key,
        "data": data,
        "number": number,
        "token": token,
        "zone": zone,
        "rate": 1e-12,
        "weight": 0.5,
        "prefix": fresh[:10],
        "values": {key: data},
        "ttls": {key: ttl} if ttl else {},
        "sizes": [1],
        "versions": {},
        "fields": b"\x91\x80",
        "states": ["waiting"],
        "owners": [taker.worker],
        "queues": [name],
        "members": [data],
        "messages": [(name, data)],
        "put": put,
        "taker": taker,
        "takers": [taker],
        "requests": [(1, None)] * 2,
        "reservations": [(1, 1)],
    }
    return {parameter: value for names, value in values.items() for parameter in names.split()}


@pytest.mark.parametrize("seed", [0])
@pytest.mark.parametrize(("part", "name"), COMMANDS)
def test_a_command_adds_little_at_the_quota(part: str, name: str, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(declaration, "_MIN_EXEMPT_BYTES", ALLOWANCE_BYTES)
    rng, leader = random.Random(seed), Leader(TINY_PLAN)
    held, parameters = populate(leader), signature_of(leader.method(part, name)).kinds
    if "token" not in parameters:  # the held jobs would use up the allowance for workers
        for job in held:
            leader.call("queues", "done", *job)
    leader.set_quota(before := leader.machine.state_size())
    for wait, job in product([0.001, 0.001, DAY], held):
        values = careless_arguments(rng, wait, *job)
        with suppress(QuotaExceeded, Refused):
            leader.call(part, name, *(values.get(f"{name}.{one}", values.get(one, ...)) for one in parameters))
        leader.end_short_waits()
    assert leader.machine.state_size() - before < 2 * ALLOWANCE_BYTES


def take(leader: Leader, number: int) -> None:
    leader.call("queues", "take", "jobs", f"worker {number}", DAY)


def wait_in_a_new_queue(leader: Leader, number: int) -> None:
    leader.call("queues", "take", f"queue {number}", "worker", DAY, DAY)


def expire(leader: Leader, number: int) -> None:
    leader.call("queues", "expire_queue", f"{number:01000}", DAY)


def fail(leader: Leader, number: int) -> None:
    job = leader.call("queues", "take", "jobs", "worker", DAY)
    leader.call("queues", "fail", "jobs", job.number, job.token, "r" * 1000)


@pytest.mark.parametrize("call", [take, wait_in_a_new_queue, expire, fail])
def test_only_a_node_without_spare_memory_limits_its_workers(call: Callable[[Leader, int], None]) -> None:
    leader = Leader(AMPLE_PLAN)
    leader.call("queues", "put_all", "jobs", [New(b"\1")] * 1000)
    leader.set_quota(leader.machine.state_size())
    for number in range(999):
        call(leader, number)
    leader.machine.use_plan(TINY_PLAN)
    with pytest.raises(QuotaExceeded):
        call(leader, 999)


def test_a_large_leader_leaves_room_for_a_member_that_only_fits_the_quota() -> None:
    leader = Leader(AMPLE_PLAN)
    leader.call("queues", "put_all", "jobs", [New(b"\1")] * 100)
    job = leader.call("queues", "take", "jobs", "worker", DAY)
    leader.call("dicts", "write", "ballast", {"key": bytes(34 * MIB)}, {}, {})
    leader.set_quota(MIB)
    with pytest.raises(QuotaExceeded):
        leader.call("queues", "fail", "jobs", job.number, job.token, "r" * 1000)


def test_take_all_is_limited_only_by_the_memory_for_the_quota() -> None:
    leader, takers = Leader(AMPLE_PLAN), [Taker(str(number), DAY) for number in range(20)]
    leader.set_quota(32 * MIB)
    put = leader.entry("queues", "put", "jobs", bytes(MIB))
    for _ in range(12):
        leader.replica.apply(put)
    assert leader.machine.room()
    *accepted, verdict = leader.verdicts(*[put] * 8, leader.entry("queues", "take_all", "jobs", takers))
    assert (accepted == [put] * 8, verdict.code) == (True, "raftify.too_large")
    for _ in accepted:
        leader.replica.apply(put)
    assert leader.machine.room() == 0, "the engine must ask about every command"
    with pytest.raises(Refused, match="could return 20,971,520 bytes, but the limit is 16,777,216"):
        leader.call("queues", "take_all", "jobs", takers)
    leader.set_quota(64 * MIB)
    assert leader.machine.room()
    assert [len(job.data) for job in leader.call("queues", "take_all", "jobs", takers)] == [MIB] * 20
