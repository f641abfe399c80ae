"""Decides on the leader which calls may enter the log (S28, state quota).

A logged command that a node cannot afford would stop every node at the same entry, and again at each restart. So a large
call is priced from its encoding first, and decoded only if that is affordable.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from math import inf
from typing import TYPE_CHECKING, Final

import msgspec

from ..._capacity.host import node_memory
from ..._capacity.plan import MIN_WORK_BYTES, work_for_quota
from ..._errors import QuotaExceeded, Refused
from ..._model.call_format import read_call, split_headroom
from ..._model.prepare import WAIT, PrepareBatch, Verdict
from ..arguments import MAX_COMMAND_ITEMS
from ..formats import HEADROOM_FORMAT
from ..low_memory import check_free_memory
from ..part_paths import ResolvedPath
from ..signature import wrong_call
from .command_cost import MAX_EXPANSION, cost_of
from .limits import Limit

if TYPE_CHECKING:
    from ..machine import Machine

#: A shorter call is not priced. It is accepted until the state has reached its quota.
LARGE_CALL_BYTES: Final = 64 << 10
#: The copies of an accepted command that the leader has yet to make, for its followers and its state machine.
_ENTRY_COPIES: Final = 4
#: What a small call may add to the state, besides its length.
_ENTRY_OVERHEAD_BYTES: Final = 100


def judge(machine: Machine, batch: PrepareBatch, is_exempt: Callable[[bytes], bool]) -> list[Verdict]:
    limit_of = cache(machine.limits.of)
    cluster, prefixes = _cluster_limit(machine, batch), machine.limits.prefixes

    def verdict(command: bytes) -> Verdict:
        if command.startswith(machine.reserved_prefix):
            return command
        headroom, call = split_headroom(command) if batch.format >= HEADROOM_FORMAT else (0, command)
        try:
            growth = checked_growth(machine, call, inf if cluster is None else cluster.quota - cluster.size)
        except (Refused, QuotaExceeded) as error:
            return error.with_traceback(None)  # its frames would keep the batch in a reference cycle
        prefix = prefixes and prefixes.of_call(call)
        limits = [limit for limit in (limit_of(prefix) if prefix else None, cluster) if limit is not None]
        if not all(limit.has_room(growth + limit.pending) for limit in limits) and is_exempt(call):
            return command
        for limit in limits:
            if not limit.has_room(growth) and machine.limits.make_room(limit, growth, batch.wake):
                return WAIT
            if not limit.has_room(growth, headroom):
                return limit.error(growth, headroom)
        if not all(limit.has_room(growth + limit.pending, headroom) for limit in limits):
            batch.wake()  # the next batch knows what the earlier commands have really added
            return WAIT
        for limit in limits:
            limit.pending += growth or len(call) + _ENTRY_OVERHEAD_BYTES
        return command

    return [verdict(command) for command, _ in batch.proposals]


def _cluster_limit(machine: Machine, batch: PrepareBatch) -> Limit | None:
    """Returns None if the batch fits. The engine decides whether the state is full, and how many small commands fit."""
    if not batch.full and all(len(command) < LARGE_CALL_BYTES for command, _ in batch.proposals):
        return None
    machine.size.refresh_limit()
    if (limit := machine.limits.of("")) is None:
        return Limit("", size := machine.state_size(), size) if batch.full else None  # the status may lag
    limit.size = max(limit.size, limit.quota) if batch.full else min(limit.size, limit.quota - 1)
    return limit


def checked_growth(machine: Machine, entry: bytes, room: float = inf) -> int:
    """Returns the bytes that a large command or query may add to the state, and 0 for a small one. Raises if a node
    cannot afford to decode and run it. A call that certainly fits into `room` is not read in full.
    """
    if len(entry) < LARGE_CALL_BYTES or not machine.has_begun:
        return 0
    try:
        call = read_call(entry)
        # A path has a few names and keys, but `ResolvedPath` would decode any number of them.
        path = bytes(call.path)
        if cost_of(path, MAX_COMMAND_ITEMS).items > MAX_COMMAND_ITEMS:
            raise wrong_call("the path of the call is too long; check its encoding")
        target = ResolvedPath(machine.interface, path).part if path else machine.interface
    except (ValueError, RecursionError, msgspec.MsgspecError):
        return 0  # running it gives the caller the right error, before any argument is decoded
    size, where = machine.size, f"{call.cls[:100]}.{call.name[:100]}"
    quota = size.limit if size.is_enforced else None
    max_memory = max(MIN_WORK_BYTES, node_memory() // 2) if quota is None else work_for_quota(quota)
    # A part may price the calls of its own methods, which are then limited in items too. A subclass's methods are not.
    namespaces = (vars(base) for base in target.cls.__mro__ if call.name in vars(base))
    price = next((names["__raftify_price__"] for names in namespaces if "__raftify_price__" in names), None)
    if not price and len(entry) * MAX_EXPANSION <= min(room, max_memory):
        return len(entry)
    signature = target.layout.commands.get(call.name)
    has_sets = signature is not None and any("set[" in kind.text for kind in signature.kinds.values())
    cost = cost_of(entry, MAX_COMMAND_ITEMS if price else inf, max_memory, has_sets)
    if price and cost.items > MAX_COMMAND_ITEMS:
        raise Refused(
            f"one call to {where} has {cost.items:,} items, but the limit is {MAX_COMMAND_ITEMS:,}; split it into "
            "several calls",
            code="too_many",
            data={"limit": MAX_COMMAND_ITEMS},
        )
    memory, growth = price(call.arguments, cost, max_memory) if price else (cost.memory, cost.memory)
    if max(memory, growth) <= max_memory:
        copies_bytes = _ENTRY_COPIES * len(entry)
        check_free_memory(f"one call to {where}", memory + copies_bytes, copies_bytes)
        return growth
    problem = f"one call to {where} needs more than {max_memory:,} bytes of memory"
    if quota is None:
        raise Refused(
            f"{problem}, which is too much for this node; split it into several calls, or give the nodes more memory",
            code="raftify.too_large",
            data={"limit": max_memory},
        )
    raise QuotaExceeded(
        f"{problem}, but the state quota is {quota:,} bytes; split it into several calls, or raise the state quota"
    )
