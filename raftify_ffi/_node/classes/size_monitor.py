"""Keeps the size of a class's state current while few commands arrive, and logs when it nears the quota."""

import asyncio
import time
from typing import Final

from ..._classes.size.estimate import TIME_SHARE
from ..._ffi.logs import NodeLog
from ..._machine.base import Machine
from ..._model.quota import WARNING_FRACTION, quota_warning
from ..running import RunningNode

#: How long the walk runs at a time when it has priority, and the pause between two such slices.
_SLICE_S: Final = 0.004
_FAST_PAUSE_S: Final = 0.008
_SLOW_PAUSE_S: Final = 0.05
#: The node counts as idle after this long without a command. A trickle of writes must not cause a walk for each one.
_IDLE_AFTER_S: Final = 1.0
#: The most time that an idle node can save up for walks.
_MAX_SAVED_S: Final = 5.0
#: How often the quota is read while the state changes.
_QUOTA_INTERVAL_S: Final = 0.25
#: The minimum interval between two warnings in the log.
_WARNING_INTERVAL_S: Final = 300.0


async def monitor_size(node: RunningNode, machine: Machine) -> None:
    """Runs until it is cancelled."""
    size = machine.size
    saved, saved_at = _MAX_SAVED_S, time.monotonic()
    read_at = warned_at = -_WARNING_INTERVAL_S
    is_fast = is_full = False
    failed_walks = 0
    written, written_at = size.written, saved_at
    machine.node_host.refresh_quota()
    while True:
        await size.changed.wait()
        await asyncio.sleep(_FAST_PAUSE_S if is_fast else _SLOW_PAUSE_S)
        if node.applier is not None and node.applier.scheduler.busy:
            continue  # commands are waiting for a snapshot or a digest, which the walk would prolong
        now = time.monotonic()
        saved, saved_at = min(_MAX_SAVED_S, saved + (now - saved_at) * TIME_SHARE), now
        if size.written != written:
            written, written_at = size.written, now
        is_idle = now - written_at >= _IDLE_AFTER_S
        # While writes are rejected or throttled, finding out whether there is room again matters more than throughput.
        is_fast = is_full or size.is_guess or (is_idle and saved > _SLICE_S)
        if is_fast and not size.is_current:
            saved = max(0.0, saved - size.advance(_SLICE_S))
        if size.failed_walks > failed_walks:
            node.tasks.failed("size_monitor", "it lacks the memory to measure its state; raise its memory limit")
        elif not size.failed_walks:
            node.tasks.succeeded("size_monitor")
        failed_walks = size.failed_walks
        if now - read_at >= _QUOTA_INTERVAL_S:
            read_at = now
            machine.node_host.refresh_quota()
        machine.report_contents()
        node.report_state_size()  # with the room, which depends on that limit
        if size.is_current:
            node.tasks.succeeded("size_monitor")
            if read_at == now:  # otherwise an idle node could keep an outdated limit
                size.changed.clear()
            is_fast = False
        if (limit := size.limit) is None:
            continue
        estimate = machine.state_size()
        is_full = size.is_enforced and estimate >= limit - 1
        if estimate >= limit * WARNING_FRACTION and now - warned_at >= _WARNING_INTERVAL_S:
            quota = node.status().quota
            if quota is not None and (text := quota_warning(estimate, quota.limit, quota.enforced, node.addr)):
                warned_at = now
                NodeLog(node.node_id).warning(text)
