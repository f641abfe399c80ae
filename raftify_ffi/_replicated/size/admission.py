"""Decides on the leader which calls may enter the log (S28, state quota).

A logged command that a node cannot afford would stop every node at the same entry, and again at each restart. So a large
call is priced from its encoding first, and decoded only if that is affordable. A small call to the library's
parts always is, because each of their commands keeps to its declared cost in every state (`costs.py`).

A small call can still add far more to the state than the engine expects, because each of its items may store a name. So the
engine asks for verdicts on a burst that could fill the state in the worst case (`Limits.burst_room`).
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING, Any, Final

import msgspec

from ..._capacity.limits import Limit
from ..._capacity.plan import work_for_quota
from ..._errors import QuotaExceeded, Refused
from ..._model.call_format import read_call, split_headroom
from ..._model.prepare import WAIT, PrepareBatch, Verdict
from ..arguments import MAX_COMMAND_ITEMS
from ..formats import HEADROOM_FORMAT
from ..methods import Command
from ..part_paths import ResolvedPath
from ..replicated import signature_of
from ..signature import wrong_call
from .command_cost import MAX_EXPANSION, command_memory, contents_of
from .frees_space import resolved_path

if TYPE_CHECKING:
    from ..machine import Machine

#: What a small call may add to the state, besides its length.
_ENTRY_OVERHEAD_BYTES: Final = 100
#: The engine's estimate of the growth from a command and from each of its bytes (S28, state quota).
_ESTIMATED_BYTES_PER_COMMAND: Final = 256
_ESTIMATED_BYTES_PER_BYTE: Final = 8


def judge(machine: Machine, batch: PrepareBatch, is_exempt: Callable[[bytes], bool]) -> list[Verdict]:
    by_prefix: dict[str, Limit | None] = {}
    cluster, prefixes = _cluster_limit(machine, batch), machine.limits.prefixes
    is_batch_full = False

    def defer(call: bytes, limit: Limit) -> Verdict:
        """The next batch knows what the earlier commands have really added. Small commands keep their order."""
        nonlocal is_batch_full
        is_batch_full = limit is cluster and len(call) < machine.judged_command_size
        batch.wake()
        return WAIT

    def verdict(command: bytes) -> Verdict:
        if command.startswith(machine.reserved_prefix):
            return command
        if is_batch_full:
            return WAIT
        headroom, call = split_headroom(command) if batch.format >= HEADROOM_FORMAT else (0, command)
        try:
            growth = checked_growth(machine, call, inf if cluster is None else cluster.quota - cluster.size)
        except (Refused, QuotaExceeded) as error:
            return error.with_traceback(None)  # its frames would keep the batch in a reference cycle
        if (prefix := prefixes.of_call(call) if prefixes else "") and prefix not in by_prefix:
            by_prefix[prefix] = machine.limits.of(prefix)
        limits = [limit for limit in (by_prefix.get(prefix), cluster) if limit is not None]
        declared = growth
        if limits and len(call) < machine.judged_command_size:
            declared = _small_growth(machine, call)
            growth = declared if declared >= machine.judged_command_size else 0  # less is accepted up to the quota
        if not all(limit.has_room(growth + limit.pending) for limit in limits) and is_exempt(call):
            # The data of such a command replaces other data, but the copies of its names are new.
            if cluster is not None and (added := declared - 2 * len(call)) > 0:
                if not cluster.has_burst_room(added):
                    return defer(call, cluster)
                cluster.pending += added
            return command
        for limit in limits:
            if not limit.has_room(growth) and machine.limits.make_room(limit, growth, batch.wake):
                return WAIT
            if not limit.has_room(growth, headroom):
                return limit.error(growth, headroom)
        for limit in limits:
            if not limit.has_room(growth + limit.pending, headroom):
                return defer(call, limit)
        for limit in limits:
            limit.pending += growth or max(declared, len(call) + _ENTRY_OVERHEAD_BYTES)
        return command

    return [verdict(command) for command, _ in batch.proposals]


def _cluster_limit(machine: Machine, batch: PrepareBatch) -> Limit | None:
    """Returns None if the batch fits. The engine decides whether the state is full."""
    lengths, room = [len(command) for command, _ in batch.proposals], machine.limits.burst_room
    estimate = _ESTIMATED_BYTES_PER_COMMAND * len(lengths) + _ESTIMATED_BYTES_PER_BYTE * sum(lengths)
    if not batch.full and max(lengths, default=0) < machine.judged_command_size and (room is None or estimate < room):
        return None
    machine.size.refresh_limit()
    if (limit := machine.limits.of("")) is None:
        return Limit("", size := machine.state_size(), size) if batch.full else None  # the status may lag
    limit.size = max(limit.size, limit.quota) if batch.full else min(limit.size, limit.quota - 1)
    return limit


def checked_growth(machine: Machine, entry: bytes, room: float = inf) -> int:
    """Returns the bytes that a large command may add to the state, and 0 for a small one. Raises if a node cannot afford
    to decode and run it. A call that certainly fits into `room` is not read in full.
    """
    if len(entry) < machine.judged_command_size or not machine.has_begun:
        return 0
    try:
        call = read_call(entry)
        # A path has a few names and keys, but `ResolvedPath` would decode any number of them.
        path = bytes(call.path)
        if contents_of(path, MAX_COMMAND_ITEMS).items > MAX_COMMAND_ITEMS:
            raise wrong_call("the path of the call is too long; check its encoding")
        target = ResolvedPath(machine.interface, path).part if path else machine.interface
    except (ValueError, RecursionError, msgspec.MsgspecError):
        return 0  # running it gives the caller the right error, before any argument is decoded
    work, what = machine.work, f"one call to {call.cls[:100]}.{call.name[:100]}"
    quota = machine.size.limit if machine.size.is_enforced else None
    max_memory = work.limit if quota is None else min(work.limit, work_for_quota(quota))
    command = _declaration(target.cls, call.name)
    if command is None and len(entry) * MAX_EXPANSION <= min(room, max_memory):
        return len(entry)
    signature = target.layout.commands.get(call.name)
    has_sets = signature is not None and any("set[" in kind.text for kind in signature.kinds.values())
    contents = contents_of(entry, inf if command is None else MAX_COMMAND_ITEMS, max_memory, has_sets)
    own = needed = growth = contents.memory
    if command is not None and command.cost is not None:
        if contents.items > MAX_COMMAND_ITEMS:
            raise Refused(
                f"{what} has {contents.items:,} items, but the limit is {MAX_COMMAND_ITEMS:,}; split it into several calls",
                code="too_many",
                data={"limit": MAX_COMMAND_ITEMS},
            )
        largest_value = min(work.plan.max_proposal_size, machine.state_size())
        own, needed = contents.working_memory, command_memory(command.cost, contents, len(entry), largest_value)
        if own <= max_memory and needed <= work.limit:
            growth = _growth(command, call.arguments)
    # The quota stands for the smallest member, which may have less memory than the leader.
    if quota is not None and max(own, growth) > work_for_quota(quota):
        raise QuotaExceeded(
            f"{what} needs more than {work_for_quota(quota):,} bytes of memory, but the state quota is {quota:,} bytes; "
            "split it into several calls, or raise the state quota"
        )
    work.admit(what, max(needed, growth), "split it into several calls")
    return growth


def _small_growth(machine: Machine, entry: bytes) -> int:
    """Returns the growth that a small command declares, or 0."""
    if not machine.has_begun:
        return 0
    try:
        call = read_call(entry)
        target = resolved_path(machine, path).part if (path := bytes(call.path)) else machine.interface
    except (ValueError, RecursionError, msgspec.MsgspecError):
        return 0
    command = _declaration(target.cls, call.name)
    return 0 if command is None else _growth(command, call.arguments)


def _declaration(cls: type[Any], name: str) -> Command[Any, Any, Any] | None:
    """Returns the command that declares the cost of a call: its own, or the one that it overrides."""
    commands = (vars(base).get(name) for base in cls.__mro__)
    return next((one for one in commands if isinstance(one, Command) and one.cost is not None), None)


def _growth(command: Command[Any, Any, Any], arguments: msgspec.Raw) -> int:
    if command.cost is None or command.cost.growth is None:
        return 0
    try:
        return command.cost.growth(*signature_of(command).peek(arguments))
    except (ValueError, RecursionError, msgspec.MsgspecError):
        return len(arguments)  # an override has other parameters, or the call is invalid
