"""Decides on the leader which calls of a deterministic class may enter the log (S28, state quota).

A small call can add far more to the state than the engine expects, because each of its items may store a name. So the
engine asks for verdicts on a burst that could fill the state in the worst case (`Limits.room`).
"""

from collections.abc import Callable
from math import inf
from typing import Final

import msgspec

from .._apply.replies import text_of
from .._capacity.limits import Limit
from .._classes.definition.part_paths import PartMethod, ResolvedPath
from .._classes.definition.signature import wrong_call
from .._classes.snapshot.framing import ROW
from .._errors import QuotaExceeded, Refused
from .._formats import CHECKED_CONSTRAINT_FORMAT, HEADROOM_FORMAT
from .._machine.large_calls import checked_growth, cost_declaration, declared_growth, part_at
from .._machine.view import MachineView
from .._model.call_format import read_call, split_headroom
from .._model.prepare import WAIT, PrepareBatch, Verdict

#: What a small call may add to the state, besides its length.
_ENTRY_OVERHEAD_BYTES: Final = 100


def judge(machine: MachineView, batch: PrepareBatch, is_exempt: Callable[[bytes], bool]) -> list[Verdict]:
    judged = BatchJudge(machine, batch, is_exempt)
    return [judged.verdict(command) for command, _ in batch.proposals]


class BatchJudge:
    """Judges the commands of one batch in order, and adds up what the accepted ones may add to each limit."""

    def __init__(self, machine: MachineView, batch: PrepareBatch, is_exempt: Callable[[bytes], bool]) -> None:
        self._machine, self._batch, self._is_exempt = machine, batch, is_exempt
        self.cluster, self._prefixes = _cluster_limit(machine, batch.full), machine.limits.prefixes
        self._by_prefix: dict[str, Limit | None] = {}
        #: Set once a small command waits for the cluster's quota. The later ones then wait too, to keep their order.
        self._is_closed = False

    def verdict(self, command: bytes) -> Verdict:
        machine, cluster = self._machine, self.cluster
        if command.startswith(machine.reserved_prefix):
            return command
        if self._is_closed:
            return WAIT
        headroom, call = split_headroom(command) if self._batch.format >= HEADROOM_FORMAT else (0, command)
        room, pending = (inf, 0) if cluster is None else (cluster.quota - cluster.size, cluster.pending)
        is_small = len(call) < machine.judged_command_size
        try:
            growth = _small_growth(machine, call, pending) if is_small else checked_growth(machine, call, room, pending)
            if machine.judges_all_commands and self._batch.format >= CHECKED_CONSTRAINT_FORMAT:
                _check_patterns(machine, call, self._batch.format)
        except (Refused, QuotaExceeded) as error:
            return error.with_traceback(None)  # its frames would keep the batch in a reference cycle
        # A small command that adds little is accepted until the quota has been reached.
        needed = 0 if is_small and growth < machine.judged_command_size else growth
        limits = self._limits_of(call)
        if not all(limit.has_room(needed + limit.pending) for limit in limits) and self._frees_space(call, limits):
            growth = max(0, growth - 2 * len(call))  # its data replaces other data, but the copies of its names are new
            if growth and cluster is not None and not cluster.has_burst_room(growth):
                return self._defer(cluster, is_small)
        elif (objection := self.objection(limits, needed, headroom, is_small)) is not None:
            return objection
        else:
            growth = max(growth, len(call) + _ENTRY_OVERHEAD_BYTES)
        for limit in limits:
            limit.pending += growth
        return command

    def _limits_of(self, call: bytes) -> list[Limit]:
        of_prefix = self.limit_of(self._prefixes.of_call(call)) if self._prefixes else None
        return [limit for limit in (of_prefix, self.cluster) if limit is not None]

    def limit_of(self, prefix: str) -> Limit | None:
        """Returns None unless the prefix has a quota."""
        if prefix and prefix not in self._by_prefix:
            self._by_prefix[prefix] = self._machine.limits.of(prefix)
        return self._by_prefix.get(prefix)

    def _frees_space(self, call: bytes, limits: list[Limit]) -> bool:
        self._machine.size.accounts.ledger.spare = min(limit.spare(self._machine.work.plan) for limit in limits)
        return self._is_exempt(call)

    def objection(self, limits: list[Limit], needed: int, headroom: int, is_small: bool) -> Verdict | None:
        """Returns None if a command that needs this many bytes fits now."""
        for limit in limits:
            if not limit.has_room(needed) and self._machine.limits.make_room(limit, needed, self._batch.wake):
                return WAIT
            if not limit.has_room(needed, headroom):
                return limit.error(needed, headroom)
        for limit in limits:
            if not limit.has_room(needed + limit.pending, headroom):
                return self._defer(limit, is_small)
        return None

    def _defer(self, limit: Limit, is_small: bool) -> Verdict:
        """Leaves a command to the next batch, which knows what the earlier ones have really added."""
        self._is_closed = is_small and limit is self.cluster
        self._batch.wake()
        return WAIT


def _check_patterns(machine: MachineView, call: bytes, format: int) -> None:
    """Raises `Refused` if an argument breaks a pattern. Applying the call does not check that."""
    if call.startswith(ROW):
        return
    if not machine.has_begun:  # the initial state may precede it in this batch
        raise Refused(f"{machine.interface.name} has no state yet; retry the command", code="raftify.no_state")
    try:
        method, arguments = machine.dispatcher.decode(call, format)
    except Refused:
        return  # applying it gives the caller the right error

    signature = method.signature if isinstance(method, PartMethod) else method
    if not signature.needs_check_before_log:
        return
    try:
        signature.check_before_log(arguments)
    except Refused:
        raise
    except Exception as error:  # from `__post_init__`, which must not stop the leader
        raise wrong_call(f"the arguments of {signature.where} cannot be decoded: {text_of(error)}") from None


def _cluster_limit(machine: MachineView, is_full: bool) -> Limit | None:
    """Returns None if no quota is enforced. The engine decides whether the state is full."""
    machine.node_host.refresh_quota()
    if (limit := machine.limits.of("")) is None:
        return Limit("", size := machine.state_size(), size) if is_full else None  # the status may lag
    limit.size = max(limit.size, limit.quota) if is_full else min(limit.size, limit.quota - 1)
    return limit


def _small_growth(machine: MachineView, entry: bytes, pending: int) -> int:
    """Returns the growth that a small command declares, or 0."""
    if not machine.has_begun:
        return 0
    try:
        call = read_call(entry)
        steps = resolved_path(machine, path).steps if (path := bytes(call.path)) else []
    except ValueError, RecursionError, msgspec.MsgspecError:
        return 0
    command = cost_declaration((steps[-1][0] if steps else machine.interface).cls, call.name)
    return 0 if command is None else declared_growth(machine, steps, command, call, pending)


def resolved_path(machine: MachineView, path: bytes) -> ResolvedPath:
    target: ResolvedPath | None = machine.part_methods.get(path)
    if target is None:
        machine.part_methods.keep(path, target := ResolvedPath(machine.interface, path), len(path))
    return target


def frees_space(machine: MachineView, entry: bytes) -> bool:
    """Returns whether the call is marked as freeing space. An entry that is no valid call is accepted too: it adds
    nothing, and applying it gives the caller the right error.
    """
    if not machine.has_begun:
        return True
    interface = machine.interface
    try:
        call = read_call(entry)
        steps = resolved_path(machine, path).steps if (path := bytes(call.path)) else []
    except ValueError, RecursionError, msgspec.MsgspecError:
        return True
    signature = (steps[-1][0] if steps else interface).layout.commands.get(call.name)
    if signature is None:
        return True
    if isinstance(signature.frees_space, bool):
        return signature.frees_space
    if (target := part_at(machine, steps)) is None:
        return False  # the call would create the part
    name = f"{steps[-1][0].name}.{call.name}" if steps else call.name
    try:
        return machine.versions.for_callers(name, signature, call.version).test(
            signature.frees_space, target, call.arguments
        )
    except Refused:
        return False
