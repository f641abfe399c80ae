"""The leader's commands that evict data before a quota rejects other writes (S28)."""

import asyncio
from typing import Final

from ..._calls.caller import Caller
from ..._errors import LeadershipLost, RaftError
from ..._ffi.logs import NodeLog
from ..._ffi.timeouts import DEFAULT
from ..._machine.base import Machine
from ..._model.task_reports import TaskReports
from ..leadership import CANNOT_LEAD, Member
from .alarm_clock import internal_call

_RETRY_DELAY_S: Final = 0.1


async def evict(raft: Member, caller: Caller, machine: Machine, tasks: TaskReports) -> None:
    """Runs until the node has stopped."""
    eviction = machine.limits.eviction
    while not raft.is_finished():
        await eviction.is_needed.wait()
        try:
            async with raft.leadership():
                await _run_round(caller, machine)
            tasks.succeeded("eviction")
        except LeadershipLost:
            eviction.forget_sweeps()
            continue  # the engine has returned the waiting commands to their nodes
        except CANNOT_LEAD:
            return
        except RaftError as error:
            NodeLog(raft.node_id).debug("an eviction is delayed: %s", error)
            tasks.failed("eviction", f"it cannot evict data to stay below a quota: {error}", as_leader=True)
            await asyncio.sleep(_RETRY_DELAY_S)
            eviction.repeat_round()
        await asyncio.sleep(0)  # a round may propose nothing, and the engine must learn the new size first
        eviction.wake()


async def _run_round(caller: Caller, machine: Machine) -> None:
    for path, command, arguments in machine.limits.eviction.next_round():
        await caller.propose(internal_call(machine, path, command, *arguments), DEFAULT)
