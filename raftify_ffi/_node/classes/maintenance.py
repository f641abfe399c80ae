"""A node's background work for a `Replicated` class: it proposes the initial state of a new cluster, takes a snapshot
after a failed upgrade, fires alarms, measures the state, and compares its code with that of the other members.
"""

import asyncio
from contextlib import suppress
from typing import Final

from ..._errors import RaftError
from ..._ffi.logs import NodeLog
from ..._ffi.timeouts import DEFAULT
from ..._machine.base import Machine
from ..._util.cancel_scope import cancel_all
from ..leadership import LibraryMember, Member
from ..node_caller import NodeCaller
from ..running import RunningNode
from .alarm_clock import AlarmClock
from .eviction import evict
from .initial_state import propose_initial_state
from .size_monitor import monitor_size
from .unreported_time import UnreportedTime
lazy from .release_checks import ReleaseChecks

#: The delay before a failed snapshot is retried, in seconds.
_RETRY_DELAY_S: Final = 1.0


async def run_maintenance(
    raft: Member,
    caller: NodeCaller,
    node: RunningNode,
    machine: Machine,
    checks: ReleaseChecks | None,
    unreported: UnreportedTime | None,
) -> None:
    """Runs the background work until the node stops."""
    raft = LibraryMember(raft, caller.begun)
    spawn = node.tasks.spawn
    tasks = [
        spawn("size_monitor", f"the size monitor of {node.name}", monitor_size(node, machine)),
        spawn("eviction", f"the eviction of {node.name}", evict(raft, caller, machine, node.tasks)),
    ]
    if unreported is not None:
        clock = AlarmClock(raft, caller, machine, node.tasks, unreported, caller.caught_up)
        tasks.append(spawn("alarms", f"the alarm clock of {node.name}", clock.run()))
    if checks is not None:
        tasks.append(spawn("code_comparison", f"the code comparison of {node.name}", checks.watch()))
        tasks.append(spawn("code_record", f"the check of the code record of {node.name}", checks.code.keep_record()))
    try:
        await propose_initial_state(raft, caller, machine, node.tasks)
        _allow_new_format(node, machine)
        await _take_required_snapshots(caller, node, machine)
    finally:
        await cancel_all(tasks)


def _allow_new_format(node: RunningNode, machine: Machine) -> None:
    format = node.status().format
    if machine.has_begun and (format is None or format.active < machine.format):
        # Not earlier: a new format would lock another application out of its own log.
        with suppress(RaftError):  # the node has stopped
            node.native.allow_new_format()


async def _take_required_snapshots(caller: NodeCaller, node: RunningNode, machine: Machine) -> None:
    """Takes a snapshot whenever the machine asks for one, until the node stops."""
    ended = asyncio.ensure_future(node.ended.wait())
    due = asyncio.ensure_future(machine.snapshot_is_due.wait())
    try:
        while not ended.done():
            await asyncio.wait([due, ended], return_when=asyncio.FIRST_COMPLETED)
            if not due.done() or ended.done():
                continue
            machine.snapshot_is_due.clear()
            try:
                await caller.snapshot(DEFAULT)
            except RaftError as error:
                NodeLog(node.node_id).debug("a required snapshot failed, and will be retried: %s", error)
                machine.snapshot_is_due.set()
                await asyncio.wait([ended], timeout=_RETRY_DELAY_S)
            due = asyncio.ensure_future(machine.snapshot_is_due.wait())
    finally:
        due.cancel()
        ended.cancel()
