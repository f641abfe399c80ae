"""The methods of `Raft` for maintaining its data: snapshots and backups."""

from __future__ import annotations

import os
from typing import TypeVar

from .._ffi.library import lib
from .._ffi.timeouts import DEFAULT, Timeout, seconds
from .._model.reentrancy import refuse_inside_store
from .._model.status import SnapshotInfo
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
        return SnapshotInfo.from_json(await self._request(lib.raftify_snapshot, timeout=timeout, default=600.0))

    async def backup(self, path: str | os.PathLike[str], *, timeout: float | None = None) -> SnapshotInfo:
        """Writes a backup of the cluster to a new file, and returns its details.

        The backup contains every write acknowledged before this call. It is a snapshot of this node, or of another
        member if this node cannot provide one. The file appears only once it is complete and verified. Without a
        `timeout`, the call continues as long as it makes progress. It raises the same errors as
        `RaftServiceClient.backup`.
        """
        from .._client.client import RaftServiceClient

        refuse_inside_store("backup()")
        _, left = await self._opened(timeout)
        others = [peer.addr for peer in self.status.peers.values() if peer.addr]
        async with RaftServiceClient.connect(self.addr, *others, tls=self._config.tls) as client:
            return await client.backup(path, timeout=seconds(left, None))
