"""`Rehearsals`: runs a datastore's migration on copies of the state, before its activation is proposed (S54, datastores).

Each member builds the state at one index from its own snapshot and log, and migrates that on a thread. So the members keep
serving, and their results show whatever differs between their processes, such as the order of a set.
"""

import asyncio
import gc
from contextvars import Context
from pathlib import Path
from typing import Final

import msgspec
from msgspec import msgpack

from ..._apply.decimal_context import DecimalContext
from ..._apply.faults import is_node_fault
from ..._apply.replies import text_of
from ..._bridge.recording import recorded
from ..._calls.caller import caller_of
from ..._calls.rehearsal_calls import Outcome, Rehearse, rehearse
from ..._client.client import client_for
from ..._context.moment import RUNNING
from ..._datastore.releases.rehearsal import DIFFERENT_STATES, rehearse_upgrade, replay_until
from ..._errors import RaftError, Refused
from ..._formats import ADMIN_PREFIX
from ..._machine.base import Machine
from ..._model.reentrancy import enter_store
from ..._util.allocator import release_free_memory
from ..._util.cancel_scope import cancel_all
from ..._util.large_values import check_room
from ..._util.threads import in_thread, tell
from ..node_caller import NodeCaller
from ..running import RunningNode

_decode_query: Final = msgpack.Decoder(Rehearse).decode

#: A member may have taken a later snapshot, or not have written the entry yet.
_ATTEMPTS: Final = 3
_REMEMBERED_OUTCOMES: Final = 16
#: The old state and the migrated one.
_STATE_COPIES: Final = 2


class Rehearsals:
    def __init__(self, node: RunningNode, caller: NodeCaller, machine: Machine) -> None:
        self._node = node
        self._caller = caller
        self._machine = machine
        self._decimal_context = DecimalContext()
        self._tasks: set[asyncio.Task[None]] = set()
        #: By token. None while the work is running.
        self._outcomes: dict[str, Outcome | None] = {}
        self._one_copy = asyncio.Lock()

    def answer(self, data: bytes) -> bytes | None:
        """Returns None for any other query for admins. Any thread may call it."""
        try:
            request = _decode_query(memoryview(data)[len(ADMIN_PREFIX) :])
        except ValueError, RecursionError, msgspec.MsgspecError:
            return None
        if request.token not in self._outcomes:
            self._outcomes[request.token] = None
            tell(self._node.home, self._start, request)
        return msgpack.encode(self._outcomes.get(request.token))

    async def run(self) -> None:
        """Abandons the unfinished work when the node stops."""
        try:
            await self._node.ended.wait()
        finally:
            await cancel_all(list(self._tasks))

    def _start(self, request: Rehearse) -> None:
        if not self._node.ended.is_set():
            task = asyncio.create_task(self._serve(request), context=Context())  # that of a query is inside the store
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _serve(self, request: Rehearse) -> None:
        try:
            if request.index is None:
                outcome = await self._outcome_of_cluster(request.version)
            else:
                outcome = await self._own_outcome(request.version, request.index)
        except Exception as error:
            reason = "it lacks the memory for two more copies of the state" if isinstance(error, MemoryError) else error
            outcome = Outcome(self._node.node_id, _not_rehearsed(f"{self._node.name} cannot", reason))

        self._outcomes[request.token] = outcome
        finished = [token for token, one in self._outcomes.copy().items() if one is not None]
        for token in finished[:-_REMEMBERED_OUTCOMES]:
            del self._outcomes[token]

    # ---- the cluster -------------------------------------------------------------------------------------------------

    async def _outcome_of_cluster(self, version: int) -> Outcome:
        for _ in range(_ATTEMPTS):
            outcomes = await self._outcomes_of_members(version)
            if refusal := next((one for one in outcomes if one.obstacle), None):
                return refusal
            if len({one.last_command for one in outcomes}) == 1:
                return _compared(version, outcomes)

        reason = "their snapshots and logs have not led to the same index"
        return Outcome(self._node.node_id, _not_rehearsed("the members cannot", reason))

    async def _outcomes_of_members(self, version: int) -> list[Outcome]:
        """Returns at least two, because a node also runs `upgrade` again when it replays its log."""
        status = self._node.status()
        index = max(status.applied_index, self._machine.index)
        known = {} if status.versions is None else status.versions.known
        peers = {id: peer.addr for id, peer in status.peers.items() if peer.connected and version in known.get(id, ())}

        asked = (self._outcome_of(id, addr, version, index) for id, addr in peers.items())
        outcomes = list(filter(None, await asyncio.gather(self._own_outcome(version, index), *asked)))
        if len(outcomes) == 1 and not outcomes[0].obstacle:
            outcomes.append(await self._own_outcome(version, index))
        return outcomes

    async def _outcome_of(self, node_id: int, addr: str, version: int, index: int) -> Outcome | None:
        """Returns None if the member's release of the library cannot rehearse."""
        limit = self._caller.config.conf_change_request_timeout
        try:
            async with client_for(self._caller, addr) as client:
                return await rehearse(caller_of(client), version, index, limit)
        except RaftError as error:
            if isinstance(error, Refused) and error.code == "raftify.wrong_call":
                return None
            return Outcome(node_id, _not_rehearsed(f"node {node_id} cannot", error))

    # ---- this node ---------------------------------------------------------------------------------------------------

    async def _own_outcome(self, version: int, index: int) -> Outcome:
        async with self._one_copy:
            check_room(_STATE_COPIES * self._machine.state_size())
            format = self._machine.active_format()
            try:
                return await in_thread(lambda: asyncio.run(self._migrate_copy(version, index, format)))
            finally:
                gc.collect()  # a machine's parts refer to each other
                release_free_memory()

    async def _migrate_copy(self, version: int, index: int, format: int) -> Outcome:
        """Runs on a thread of its own."""
        enter_store()
        self._decimal_context.enter()
        RUNNING.has_node = True

        assert self._node.directory is not None
        copy, directory = self._machine.blank_copy(), Path(self._node.directory)
        with recorded(directory, as_at_start=True, copy_to=directory) as recording:
            await replay_until(copy, recording, index)

        last_command = copy.index
        rehearsed = await rehearse_upgrade(copy, version, format)
        if rehearsed.error is not None and is_node_fault(rehearsed.error):
            raise rehearsed.error
        return Outcome(
            self._node.node_id,
            rehearsed.obstacle,
            definition=dict(copy.facts.supported_versions)[version],
            last_command=last_command,
            digest=await copy.whole_digest(),
        )


def _compared(version: int, outcomes: list[Outcome]) -> Outcome:
    own, *others = outcomes
    differing = next((one for one in others if one.digest != own.digest), None)
    if differing is None:
        return Outcome(own.node_id)
    if differing.definition == own.definition:
        return Outcome(own.node_id, DIFFERENT_STATES)

    text = (
        f"node {differing.node_id} and node {own.node_id} define version {version} of the state machine differently; run "
        "the same application on all members, with the same defaults"
    )
    return Outcome(own.node_id, text, is_about_members=True)


def _not_rehearsed(who: str, reason: object) -> str:
    reason = text_of(reason) if isinstance(reason, Exception) else reason
    return (
        f"{who} rehearse `upgrade`: {reason}. Try again, or check a backup with `raftify_cli rehearse`, and then activate the "
        "version with --force or force=True"
    )
