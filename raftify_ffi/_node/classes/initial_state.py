"""The initial state of a new cluster. The first leader writes the state of its own object to the log."""

import asyncio
from typing import Final

from ..._errors import (
    InvalidConfig,
    LeadershipLost,
    ProposalTooLarge,
    RaftError,
)
from ..._ffi.logs import NodeLog
from ..._ffi.timeouts import DEFAULT
from ..._machine.base import Machine
from ..._model.task_reports import TaskReports
from ..._util.cancel_scope import cancel_all
from ..leadership import CANNOT_LEAD, Member
from ..node_caller import NodeCaller

#: The delay before the initial state is proposed again, in seconds.
_RETRY_DELAY_S: Final = 0.1
_USED_OBJECT: Final = "an earlier start has replaced the object's initial state; build a new node with a new object"


async def propose_initial_state(raft: Member, caller: NodeCaller, machine: Machine, tasks: TaskReports) -> None:
    """Proposes the initial state if this node leads a cluster that has none. Returns when there is a state, when the
    application is too old for the cluster, or when the node has stopped.
    """
    if machine.has_begun:
        return
    what = f"the proposal of the initial state on node {raft.node_id}"
    writing = tasks.spawn("initial_state", what, _write(raft, caller, machine, tasks))
    parts = [asyncio.ensure_future(machine.bootstrap.begun.wait()), writing]
    try:
        await asyncio.wait(parts, return_when=asyncio.FIRST_COMPLETED)
    finally:
        await cancel_all(parts)
    if machine.has_begun:
        tasks.succeeded("initial_state")


async def _write(raft: Member, caller: NodeCaller, machine: Machine, tasks: TaskReports) -> None:
    bootstrap = machine.bootstrap
    while not raft.is_finished():
        said = ""
        try:
            async with raft.leadership() as term:
                await caller.caught_up()  # apply everything that earlier leaders wrote
                if machine.has_begun:
                    return
                if not bootstrap.entry:
                    raise _rejection(machine, _USED_OBJECT)
                status = await caller.status()
                versions = status.versions
                if versions is not None and versions.in_force != machine.interface.version:
                    if status.cluster is None:  # the entry that sets the cluster's id and version is not committed yet
                        bootstrap.obstacle = status.error or ""
                        await asyncio.sleep(_RETRY_DELAY_S)
                        continue
                    said = (
                        f"the cluster starts with version {versions.in_force} of {machine.interface.name}, because "
                        "one member supports nothing newer; deploy the new application to every member, then run: "
                        f"raftify_cli version set ADDR {versions.in_force + 1}"
                    )
                # A foreign command from an unknown peer in this term does not prevent bootstrapping. One from an
                # earlier term means that another application wrote this log.
                elif bootstrap.foreign is None or bootstrap.foreign.term >= term:
                    if bootstrap.problems:
                        raise _rejection(machine, bootstrap.problems[0])
                    await caller.propose(bootstrap.entry, DEFAULT, in_session=False)
                    return
                else:
                    said = (
                        f"the command at index {bootstrap.foreign.index} of this log belongs to another application, so "
                        f"{machine.interface.cls.__name__} cannot use the log; use another log_dir, or the store that wrote it"
                    )
        except CANNOT_LEAD:
            return
        except LeadershipLost:
            continue
        except InvalidConfig as error:
            said = str(error)
            bootstrap.rejected.set(error)
        except ProposalTooLarge as error:
            said = (
                f"the initial state of {machine.interface.cls.__name__} must fit in one log entry: {error}; start "
                "with a smaller state, and add the rest with commands"
            )
        except RaftError as error:
            bootstrap.obstacle = str(error)  # usually a missing majority, which is reported elsewhere
        if said:
            tasks.failed("initial_state", said, as_leader=True)
        if said and said != bootstrap.obstacle:
            bootstrap.obstacle = said
            NodeLog(raft.node_id).error(said)
        await asyncio.sleep(_RETRY_DELAY_S)


def _rejection(machine: Machine, problem: str) -> InvalidConfig:
    text = f"store: cannot bootstrap a cluster with {machine.interface.cls.__name__}: {problem}"
    return InvalidConfig(text, field="store", value=machine.state)
