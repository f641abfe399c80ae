"""Decides on the leader whether the nodes can afford a large call (S28, state quota).

A logged command that a node cannot afford would stop every node at the same entry, and again at each restart. So a large
call is priced from its encoding first, and decoded only if that is affordable. A small call to the library's
parts always is, because each of their commands keeps to its declared cost in every state (`costs.py`).
"""

from collections.abc import Iterable
from math import inf
from typing import Any, Final

import msgspec

from .._capacity.object_sizes import MAX_EXPANSION, command_memory, contents_of
from .._capacity.plan import result_for_quota
from .._classes.definition.arguments import MAX_COMMAND_ITEMS
from .._classes.definition.layout import Part
from .._classes.definition.methods import Command
from .._classes.definition.part_paths import ResolvedPath
from .._classes.definition.replicated import signature_of
from .._classes.definition.signature import Signature, wrong_call
from .._classes.size.decoding_memory import (
    MAX_RECORD_EXPANSION,
    MAX_RECORD_FACTOR,
    decoding_memory,
    repeats_records,
    takes_sets,
)
from .._errors import Refused
from .._model.call_format import EncodedCall, read_call
from .._util.allocator import reserve
from .view import MachineView

#: If the process cannot get this multiple of a call's estimate, the leader decodes the call before it accepts it.
_MAX_ESTIMATE_ERROR: Final = 16
#: How many more copies of an entry a node holds while it applies it than while it judges it.
_APPLIED_COPIES: Final = 2


def checked_growth(machine: MachineView, entry: bytes, room: float = inf, pending: int = 0) -> int:
    """Returns the bytes that a large command may add to the state, and 0 for a small one. Raises if a node cannot afford
    to decode and run it. A call that certainly fits into `room` is not read in full.

    `pending` is what the earlier commands of its batch may add.
    """
    if len(entry) < machine.judged_command_size or not machine.has_begun:
        return 0
    try:
        call = read_call(entry)
        # A path has a few names and keys, but `ResolvedPath` would decode any number of them.
        path = bytes(call.path)
        if contents_of(path, MAX_COMMAND_ITEMS).items > MAX_COMMAND_ITEMS:
            raise wrong_call("the path of the call is too long; check its encoding")
        steps = ResolvedPath(machine.interface, path).steps if path else []
    except ValueError, RecursionError, msgspec.MsgspecError:
        return 0  # running it gives the caller the right error, before any argument is decoded
    target, work, what = steps[-1][0] if steps else machine.interface, machine.work, _describe(call)
    quota = machine.size.limit if machine.size.is_enforced else None
    max_memory = work.plan.largest_command(quota, state_size := machine.state_size())
    command = cost_declaration(target.cls, call.name)
    signature = target.layout.commands.get(call.name)
    max_decoding = work.plan.largest_decoding(quota, state_size, len(entry))
    may_exceed_decoding = (
        signature is not None
        and repeats_records(signature.declared)
        and len(entry) * MAX_RECORD_EXPANSION > max_decoding
    )
    if command is None and len(entry) * MAX_EXPANSION <= min(room, max_memory) and not may_exceed_decoding:
        return len(entry)

    has_sets = signature is not None and takes_sets(signature)
    contents = contents_of(entry, inf if command is None else MAX_COMMAND_ITEMS, max_memory, has_sets)
    own = needed = growth = contents.memory
    if command is not None and command.cost is not None:
        if contents.items > MAX_COMMAND_ITEMS:
            raise Refused(
                f"{what} has {contents.items:,} items, but the limit is {MAX_COMMAND_ITEMS:,}; split it into several calls",
                code="too_many",
                data={"limit": MAX_COMMAND_ITEMS},
            )
        stored = command.cost.value_copies * min(work.plan.max_proposal_size, state_size) + command.cost.step_bytes
        own, needed = contents.working_memory, command_memory(contents, len(entry), stored)
        if own <= max_memory:
            growth = declared_growth(machine, steps, command, call, pending)
    work.admit_command(what, max(own, growth), max(needed, growth), quota, state_size)

    if signature is not None and may_exceed_decoding and contents.memory * MAX_RECORD_FACTOR > max_decoding:
        work.admit_decoding(what, decoding_memory(signature.declared, call.arguments, has_sets), max_decoding)

    if (
        command is None
        and signature is not None
        and not _can_map(max(own * _MAX_ESTIMATE_ERROR, len(entry) * MAX_EXPANSION))
    ):
        name = f"{steps[-1][0].name}.{call.name}" if steps else call.name
        _try_decoding(machine, machine.versions.for_callers(name, signature, call.version), call)
    return growth


def _can_map(size: int) -> bool:
    try:
        reserve(size).close()
    except MemoryError:
        return False
    return True


def _try_decoding(machine: MachineView, signature: Signature, call: EncodedCall) -> None:
    """Raises `Refused` if this node runs out of memory while it decodes the arguments. The estimate is too low for some
    types, and a logged call would then stop every node of this size (`_deterministic/out_of_memory.py`).
    """
    try:
        with reserve(_APPLIED_COPIES * len(call.arguments)):
            signature.test(lambda *arguments, **named: True, machine.state, call.arguments)
    except MemoryError:
        pass  # the refusal must not keep the decoded values alive as its context
    except Exception:
        return  # applying it gives the caller the same error
    else:
        return

    raise Refused(
        f"{_describe(call)} needs more memory than this node has; split it into several calls, or give the nodes more memory",
        code="raftify.too_large",
    )


def cost_declaration(cls: type[Any], name: str) -> Command[Any, Any, Any] | None:
    """Returns the command that declares the cost of a call: its own, or the one that it overrides."""
    commands = (vars(base).get(name) for base in cls.__mro__)
    return next((one for one in commands if isinstance(one, Command) and one.cost is not None), None)


def declared_growth(
    machine: MachineView,
    steps: list[tuple[Part, Any]],
    command: Command[Any, Any, Any],
    call: EncodedCall,
    pending: int,
) -> int:
    """Returns the growth that a command declares. Raises if its result could be too large for the smallest member."""
    if (cost := command.cost) is None or cost.growth is None:
        return 0
    try:
        arguments = signature_of(command).peek(call.arguments)
        growth = cost.growth(*arguments)
        part = part_at(machine, steps) if cost.result else None
    except ValueError, TypeError, RecursionError, msgspec.MsgspecError:
        return len(call.arguments)  # an override has other parameters, or the call is invalid
    quota = machine.size.limit if machine.size.is_enforced else None
    if cost.result is not None and quota is not None and part is not None:
        size, limit = cost.result(part, *arguments) + pending, result_for_quota(quota)
        if size > limit:
            raise Refused(
                f"{_describe(call)} could return {size:,} bytes, but the limit is {limit:,} with this state quota; "
                "split it into several calls, or raise the state quota with `raftify_cli quota set ADDR SIZE`",
                code="raftify.too_large",
                data={"limit": limit},
            )
    return growth


def _describe(call: EncodedCall) -> str:
    return f"one call to {call.cls[:100]}.{call.name[:100]}"


def part_at(machine: MachineView, steps: Iterable[tuple[Part, Any]]) -> Any:
    """Returns the object at the end of a path, or None if it does not exist yet."""
    target: Any = machine.state
    for part, key in steps:
        target = part.of(target.__dict__)
        if part.key is not None and (target := target.get(key)) is None:
            break
    return target
