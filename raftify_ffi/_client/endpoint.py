"""`Endpoint`: the calls that `Raft` and `RaftServiceClient` have in common."""

import os
from collections.abc import Callable, Iterable
from typing import Any, Protocol

from .._calls.caller import Cluster
from .._classes.definition.methods import Method
from .._ffi.durations import Duration
from .._ffi.timeouts import Timeout
from .._model.digests import CheckProgress, RepairStatus, ReplacedState, Verification
from .._model.erasure import ErasureResult, ErasureStatus
from .._model.members import MemberChanges
from .._model.status import SnapshotInfo
from .._model.store import Buffer
from .._model.watch import Watch


class Endpoint(Cluster, Protocol):
    """The node or async client behind a `BlockingClient`."""

    async def close(self) -> None: ...

    async def call[**P, R](self, method: Method[Any, P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...

    async def propose(self, data: Buffer, *, timeout: Timeout) -> bytes: ...

    async def propose_many(
        self, commands: Iterable[Buffer], *, timeout: Timeout, return_exceptions: bool
    ) -> list[bytes | BaseException]: ...

    async def query(self, data: Buffer, *, timeout: Timeout) -> bytes: ...

    def watch(self, what: Any, /, *args: Any, **kwargs: Any) -> Watch[Any]: ...

    @property
    def members(self) -> MemberChanges: ...

    async def transfer_leader(self, node_id: int | None, *, timeout: Timeout) -> None: ...

    async def snapshot(self, *, timeout: Timeout) -> SnapshotInfo: ...

    async def backup(self, path: str | os.PathLike[str], *, timeout: Duration | None) -> SnapshotInfo: ...

    async def set_state_quota(self, quota: int | None, *, timeout: Timeout) -> None: ...

    async def set_version(self, version: int, *, force: bool, timeout: Timeout) -> None: ...

    async def verify(
        self, *, on_progress: Callable[[CheckProgress], object] | None, timeout: Duration | None
    ) -> Verification: ...

    async def repair(
        self, source: int, *, on_progress: Callable[[RepairStatus], object] | None, timeout: Duration | None
    ) -> RepairStatus: ...

    async def erase(
        self,
        *,
        delete_saved_states: bool,
        skip_archiver: bool,
        on_progress: Callable[[ErasureStatus], object] | None,
        timeout: Duration | None,
    ) -> ErasureResult: ...

    async def acknowledge_replaced_states(self, *, timeout: Timeout) -> tuple[ReplacedState, ...]: ...
