"""The methods of `Raft` for maintaining its data: snapshots, backups, and comparing and repairing states."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from typing import TypeVar

from .._client import integrity
from .._ffi.durations import Duration
from .._ffi.library import lib
from .._ffi.timeouts import DEFAULT, Timeout, seconds
from .._model.digests import CheckProgress, RepairStatus, ReplacedState, Verification
from .._model.native_config import checked
from .._model.reentrancy import refuse_inside_store
from .._model.status import SnapshotInfo, Status
from .raft_base import RaftBase

S = TypeVar("S")


class RaftMaintenance(RaftBase[S]):
    """Maintenance."""

    async def snapshot(self, *, timeout: Timeout = DEFAULT) -> SnapshotInfo:
        """Takes a snapshot of this node's store, and returns its details.

        If nothing was applied since the last snapshot, this returns that one. The default deadline is 600 seconds.

        Raises:
            SnapshotFailed: No snapshot could be taken.
        """
        refuse_inside_store("snapshot()")
        return await self._caller.snapshot(timeout)

    async def verify(
        self, *, on_progress: Callable[[CheckProgress], object] | None = None, timeout: Duration | None = None
    ) -> Verification:
        """Compares the whole state of all available members now, at full speed.

        In the result, `differences` is empty if the states are equal, and `last.skipped` lists the members that were
        not compared. `on_progress` is called while the comparison runs. Cancelling the call only stops the waiting.

        Raises:
            MembershipError: A member computes no state digests. The message names it.
        """
        refuse_inside_store("verify()")
        return await integrity.verify(
            lambda limit: self._caller.request(lib.raftify_verify, timeout=limit, default=self._change_timeout),
            self._running_status,
            on_progress,
            timeout,
        )

    async def repair(
        self,
        source: int,
        *,
        on_progress: Callable[[RepairStatus], object] | None = None,
        timeout: Duration | None = None,
    ) -> RepairStatus:
        """Replaces the state of every other member with that of member `source`.

        Each of them first saves its own state as a backup, in `backups/` in its directory. Commands wait until the
        state is replaced. This returns when all connected members have finished. The result's `waiting_for` lists the
        others, which are repaired when they return. Cancelling the call only stops the waiting.

        Raises:
            MembershipError: `source` is not a connected member, or a member does not support repairs.
        """
        refuse_inside_store("repair()")
        node_id = checked("source", "count", source)
        return await integrity.repair(
            lambda limit: self._caller.request(
                lib.raftify_repair, node_id, timeout=limit, default=self._change_timeout
            ),
            self._running_status,
            on_progress,
            timeout,
        )

    async def acknowledge_replaced_states(self, *, timeout: Timeout = DEFAULT) -> tuple[ReplacedState, ...]:
        """Stops reporting this node's `Verification.replaced_states`, and returns them. Their backups stay."""
        refuse_inside_store("acknowledge_replaced_states()")
        reply = await self._caller.request(
            lib.raftify_acknowledge_replaced_states, timeout=timeout, default=self._change_timeout
        )
        return tuple(map(ReplacedState.from_json, json.loads(reply)))

    async def _running_status(self, timeout: Timeout) -> Status:
        """Returns the status, or raises the reason why this node has stopped."""
        await self._caller.opened(timeout)
        return self.status

    async def backup(self, path: str | os.PathLike[str], *, timeout: Duration | None = None) -> SnapshotInfo:
        """Writes a backup of the cluster to a new file, and returns its details.

        The backup contains every write acknowledged before this call. It is a snapshot of this node, or of another
        member if this node cannot provide one. The file appears only once it is complete and verified. Without a
        `timeout`, the call continues as long as it makes progress. It raises the same errors as
        `RaftServiceClient.backup`.
        """
        from .._client.client import client_for

        refuse_inside_store("backup()")
        _, left = await self._caller.opened(timeout)
        others = [peer.addr for peer in self.status.peers.values() if peer.addr]
        async with client_for(self._caller, self.addr, *others) as client:
            return await client.backup(path, timeout=seconds(left, None))
