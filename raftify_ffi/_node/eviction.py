"""The leader's commands that evict caches, so that they give way before a quota rejects other writes (S28)."""

from __future__ import annotations

import asyncio
from typing import Final

from .._client.caller import Caller
from .._errors import LeadershipLost, RaftError
from .._ffi.logs import NodeLog
from .._ffi.timeouts import DEFAULT
from .._replicated.machine import Machine
from .alarm_clock import internal_call
from .leadership import CANNOT_LEAD, Member

_RETRY_DELAY_S: Final = 0.1


async def evict_caches(raft: Member, caller: Caller, machine: Machine) -> None:
    """Runs until the node has stopped."""
    limits = machine.limits
    while not raft.is_finished():
        await limits.needs_eviction.wait()
        try:
            async with raft.leadership():
                await _evict(caller, machine)
        except LeadershipLost:
            continue  # the engine has returned the waiting commands to their nodes
        except CANNOT_LEAD:
            return
        except RaftError as error:
            NodeLog(raft.node_id).debug("an eviction is delayed: %s", error)
            await asyncio.sleep(_RETRY_DELAY_S)
        limits.wake()


async def _evict(caller: Caller, machine: Machine) -> None:
    """Evicts one batch of keys for each limit that still needs it."""
    limits = machine.limits
    for prefix, growth in limits.take_wanted().items():
        if (limit := limits.of(prefix)) is None or not (excess := limit.excess(growth)):
            continue
        if (largest := max(limits.caches(limit), key=lambda found: found[2], default=None)) is not None:
            names, part, _ = largest
            await caller.propose(
                internal_call(machine, names, type(part).evict_cached_keys, limit.start, excess), DEFAULT
            )
            await machine.size.catch_up()
            limits.after_eviction(prefix)
