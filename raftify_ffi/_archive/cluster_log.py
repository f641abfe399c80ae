"""The archiver's connection to its cluster."""

import asyncio
import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final, Literal

from .._calls.caller import caller_of
from .._client.client import RaftServiceClient
from .._client.client_caller import ClientCaller
from .._errors import ClusterMismatch, HistoryLost, InvalidArgument, NotLeader, Overloaded, RaftError, SnapshotFailed
from .._ffi.chunks import Chunk, read_chunks
from .._ffi.client import NativeClient
from .._model.credentials import Credentials

_STATUS_TIMEOUT_S: Final = 5.0

type Verdict = Literal["same", "different", "unknown"]


async def read_log(client: RaftServiceClient, first_index: int, timeout: float | None = None) -> Chunk:
    """Returns the committed entries from `first_index` on, or with 0, from the end of the log.

    It does not wait for new entries. If there are none, the chunk is empty, and a linearizable read has confirmed its
    `covered_us`. Raises `HistoryLost` if no reachable member still has the first entry.
    """
    caller = caller_of(client)
    assert isinstance(caller, ClientCaller)
    answer = await caller.request("read_log()", NativeClient.read_log, timeout, first_index)
    return replace(next(read_chunks(answer.data)), is_from_new_stream=bool(answer.index))


class ClusterLog:
    """Reads the committed log from any member. `addrs` names some members, and its client finds the others."""

    def __init__(self, addrs: Sequence[str], credentials: Credentials) -> None:
        self._addrs = addrs
        self._credentials = credentials
        #: The client for the log and the base backups. It is replaced only if the cluster is.
        self._client = RaftServiceClient.connect(*addrs, **credentials.arguments())
        #: Whether the member that answered last is known to have the log that is being archived.
        self.is_same_log = False

    async def read(self, first_index: int) -> Chunk:
        """Like `read_log`. A new stream resets `is_same_log`."""
        try:
            chunk = await read_log(self._client, first_index)
        except ClusterMismatch:
            # A client stays with one cluster, and a restored one may have replaced it.
            old = self._client
            self._client = self._client_of_all_members()
            await _close(old)
            raise
        self.is_same_log &= not chunk.is_from_new_stream
        return chunk

    async def compare(self, tail: Sequence[Chunk]) -> Verdict:
        """Reads the last entry of `tail` that has a time, and those after it, and compares them."""
        entries = {entry.index: entry for chunk in tail for entry in chunk.entries()}
        if not entries:
            return "unknown"
        first = index = max((index for index, entry in entries.items() if entry.time_us), default=min(entries))
        while index in entries:
            try:
                chunk = await self.read(index)
            except HistoryLost:
                is_erased = any(entry.kind == "erase" for entry in entries.values())
                return await self._continues_at(max(entries) + 1) if is_erased else "unknown"
            except InvalidArgument:  # the log is shorter
                return "different"
            if chunk.last_index < index or any(entries.get(one.index, one) != one for one in chunk.entries()):
                return "different"
            index = first if chunk.is_from_new_stream and index > first else chunk.last_index + 1
        self.is_same_log = True
        return "same"

    async def _continues_at(self, index: int) -> Verdict:
        """An erasure leaves no entry to compare. A log that begins right after an archived erasure is its result."""
        try:
            await self.read(index)
        except HistoryLost:
            return "unknown"
        except InvalidArgument:
            return "different"
        self.is_same_log = True
        return "same"

    async def backup(self, path: str) -> None:
        """Writes a backup from any member that provides one, and is not outvoted."""
        stand_ins = await self._stand_ins()
        if not stand_ins:
            with suppress(NotLeader, Overloaded, SnapshotFailed):
                await self._client.backup(path)
                return

        # While the members' states differ, a client takes backups only from the addresses that it was given.
        client = self._client_of_all_members(*stand_ins)
        try:
            await client.backup(path)
        finally:
            await _close(client)

    async def _stand_ins(self) -> list[str]:
        """Returns the other members' addresses if `addrs` names only an outvoted node, which would send its state."""
        if len(set(self._addrs)) > 1:
            return []

        client = RaftServiceClient.connect(*self._addrs, **self._credentials.arguments())
        try:
            status = json.loads(await client.debug_node(timeout=_STATUS_TIMEOUT_S))
        except RaftError:
            return []
        finally:
            await _close(client)

        if "outvoted" not in status:
            return []
        return [peer["addr"] for peer in status["peers"].values() if peer["addr"]]

    async def close(self) -> None:
        await _close(self._client)

    def _client_of_all_members(self, *more_addrs: str) -> RaftServiceClient:
        addrs = dict.fromkeys([*caller_of(self._client).known_addrs(), *more_addrs])
        return RaftServiceClient.connect(*addrs, **self._credentials.arguments())


async def _close(client: RaftServiceClient) -> None:
    """Waits for the client even if the task is cancelled, because the event loop may be closed right afterwards."""
    try:
        await client.close()
    except asyncio.CancelledError:
        await client.close()
        raise
