"""The initial state of a new cluster. The first leader writes the state of its own object to the log."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final

from .._errors import (
    Closed,
    Forked,
    FormatTooNew,
    InvalidConfig,
    LeadershipLost,
    MachineFailed,
    ProposalTooLarge,
    RaftError,
    RaftTimeout,
    plain_copy,
)
from .._ffi.library import lib
from .._ffi.logs import NodeLog
from .._ffi.timeouts import Timeout, seconds
from .._replicated.machine import Machine
from .wait_reason import awaited

if TYPE_CHECKING:
    from .caller import NodeCaller
    from .lifecycle import RunningNode
    from .raft import Raft

#: The delay before the initial state is proposed again, in seconds.
_RETRY_DELAY_S: Final = 0.1


async def found(raft: Raft[Any], caller: NodeCaller, machine: Machine) -> None:
    """Proposes the initial state if this node leads a cluster that has none. Returns when there is a state, when the
    application is too old for the cluster, or when the node has stopped.
    """
    if machine.has_begun:
        return
    parts = [asyncio.ensure_future(machine.begun.wait()), asyncio.ensure_future(_write(raft, caller, machine))]
    try:
        await asyncio.wait(parts, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for part in parts:
            part.cancel()
        await asyncio.gather(*parts, return_exceptions=True)


async def _write(raft: Raft[Any], caller: NodeCaller, machine: Machine) -> None:
    while not raft.is_finished():
        said = ""
        try:
            async with raft.leadership() as term:
                await caller.caught_up()  # apply everything that earlier leaders wrote
                if machine.has_begun:
                    return
                versions = raft.status.versions
                if versions is not None and versions.in_force != machine.interface.version:
                    said = (
                        f"the cluster starts with version {versions.in_force} of {machine.interface.name}, because "
                        "one member supports nothing newer; deploy the new application to every member, then run: "
                        f"raftify_cli version set ADDR {versions.in_force + 1}"
                    )
                # A foreign command from an unknown peer in this term does not prevent bootstrapping. One from an
                # earlier term means that another application wrote this log.
                elif machine.foreign is None or machine.foreign.term >= term:
                    if machine.problems:
                        raise _rejection(machine)
                    await raft.propose(machine.first)
                    return
                else:
                    said = (
                        f"the command at index {machine.foreign.index} of this log belongs to another application, so "
                        f"{machine.interface.cls.__name__} cannot use the log; use another log_dir, or the store that wrote it"
                    )
        except (Closed, Forked, FormatTooNew, MachineFailed):
            return
        except LeadershipLost:
            continue
        except InvalidConfig as error:
            said = str(error)
            machine.rejected.set(error)
        except ProposalTooLarge as error:
            said = (
                f"the initial state of {machine.interface.cls.__name__} must fit in one log entry: {error}; start "
                "with a smaller state, and add the rest with commands"
            )
        except RaftError as error:
            machine.obstacle = str(error)  # usually a missing majority, which is reported elsewhere
        if said and said != machine.obstacle:
            machine.obstacle = said
            NodeLog(raft.node_id).error(said)
        await asyncio.sleep(_RETRY_DELAY_S)


def _rejection(machine: Machine) -> InvalidConfig:
    text = f"store: cannot bootstrap a cluster with {machine.interface.cls.__name__}: {machine.problems[0]}"
    return InvalidConfig(text, field="store", value=machine.state)


async def first_state(node: RunningNode, machine: Machine, timeout: Timeout) -> Timeout:
    """Waits until the initial state is available, and returns the remaining timeout. Raises if the node stops first, or
    if its application is too old for the cluster.
    """
    if machine.has_begun:
        return timeout
    limit = seconds(timeout, node.request_timeout)
    since = time.monotonic()
    begun, ended = asyncio.ensure_future(machine.begun.wait()), asyncio.ensure_future(node.ended.wait())
    rejected = asyncio.ensure_future(machine.rejected.wait())
    # The engine fails this read immediately if the application is too old.
    serves = asyncio.ensure_future(node.request(lib.raftify_read, timeout=limit, default=node.request_timeout))
    try:
        await asyncio.wait([begun, ended, rejected, serves], timeout=limit, return_when=asyncio.FIRST_COMPLETED)
        if serves.done() and isinstance(error := serves.exception(), FormatTooNew):
            raise error
        left = None if limit is None else max(0.0, since + limit - time.monotonic())
        await asyncio.wait([begun, ended, rejected], timeout=left, return_when=asyncio.FIRST_COMPLETED)
        if ended.done():
            raise plain_copy(ended.result() or Closed(f"{node.name} is closed"))
        if not begun.done():
            if rejected.done():
                raise plain_copy(rejected.result())
            name = machine.interface.cls.__name__
            reason = machine.obstacle or f"no leader has written the initial state of {name} yet"
            if not machine.obstacle and (now := node.status()).leader_id is None:
                reason += f": {awaited(now, {})}"
            elif not machine.obstacle and machine.problems:
                reason += f": {machine.problems[0]}"
            raise RaftTimeout(f"{node.name}: timed out after {limit:g} s: {reason}", retryable=True)
    finally:
        for waiting in (begun, ended, rejected, serves):
            waiting.cancel()
        await asyncio.gather(serves, return_exceptions=True)
    return None if limit is None else max(0.0, since + limit - time.monotonic())
