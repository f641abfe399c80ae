"""`LocalNode`: takes barriers from the node on this host, and knows whether its file can be used.

After any failure, queries go over the network without waiting for the node, and prompt a probe in the background.
"""

import asyncio
import os
import time
from typing import Final, NamedTuple

from ..._apply.faults import LocalFault
from ..._calls.call_marks import LATEST
from ..._calls.caller import Caller
from ..._client.client_caller import ClientCaller
from ..._errors import InvalidConfig, RaftError, Refused
from ..._ffi.logs import raft_log
from ..._model.background import spawn
from ..._model.status import Status
from ..._model.url import ClusterUrl
from ..._util.cancel_scope import cancel_all
from ..._util.threads import in_thread, tell
from ..commands import BARRIER_QUERY
from ..errors import sql_error
from ..format import BarrierReply, FileDescription, read_barrier_reply
from ..node.pages.barriers import host_id
from .readers import ReaderPool

_MAX_BARRIER_AGE_S: Final = 1.0
#: A node that takes longer for a barrier counts as behind.
BARRIER_TIMEOUT_S: Final = 1.0
_PROBE_INTERVAL_S: Final = 1.0
#: Unused connections are closed, because they keep a deleted file on the disk, and a stopped node's write-ahead log.
_IDLE_TIMEOUT_S: Final = 10.0


class Barrier(NamedTuple):
    """A state of the file that includes every write that was acknowledged before the barrier was sent."""

    readers: ReaderPool
    applied: int
    schema_cookie: int
    #: The `time.monotonic()` and the mark of the latest call, both from before it was sent.
    sent: float
    mark: object

    def serves(self, scope_began: float) -> bool:
        """Returns whether it is recent enough for the next query of a read scope."""
        is_young = time.monotonic() - self.sent < _MAX_BARRIER_AGE_S
        return scope_began < self.sent and self.mark is LATEST.mark and is_young


class LocalNode:
    """Its coroutines run on the event loop of the cluster's client. Its other methods are thread-safe."""

    def __init__(self, addr: str, cluster: Caller, loop: asyncio.AbstractEventLoop) -> None:
        self._addr, self._cluster, self._loop = addr, cluster, loop
        self._caller = self._new_caller()
        #: The node's reply to the first request of that client. Later ones may fail over to another node.
        self._status: Status | None = None
        #: Exists once the node and its file have been checked.
        self._readers: ReaderPool | None = None
        self.latest: Barrier | None = None
        #: Exists while the node is not used.
        self._next_probe: float | None = None
        self._probes: set[asyncio.Task[None]] = set()
        #: The description and the schema cookie of a damaged file. A restart or a repair changes them.
        self._damaged: tuple[bytes, int] | None = None
        self._idle_timer: asyncio.TimerHandle | None = None

    def _new_caller(self) -> ClientCaller:
        url = ClusterUrl((self._addr,), self._cluster.credentials, is_stale=self._cluster.is_stale)
        caller = ClientCaller(url, False)
        caller.marks_calls = False
        return caller

    def is_usable(self) -> bool:
        if (next_probe := self._next_probe) is not None and time.monotonic() > next_probe:
            tell(self._loop, self._start_probe)
        return next_probe is None

    def stop_using(self, reason: object, damaged: Barrier | None = None) -> None:
        was_used, self._next_probe = self._next_probe is None, time.monotonic() + _PROBE_INTERVAL_S
        if damaged is not None:
            self._damaged = damaged.readers.description, damaged.schema_cookie
        self._forget_file()
        if was_used:
            text = "queries go over the network, because the local node %s cannot be used: %s"
            raft_log.warning(text, self._addr, reason)

    def _forget_file(self) -> None:
        readers, self._readers, self.latest = self._readers, None, None
        if readers is not None:
            readers.close()

    def _start_probe(self) -> None:
        if not self._probes and self._next_probe is not None and time.monotonic() > self._next_probe:
            spawn("the probe of the local node", self._probe(), self._probes)

    async def _probe(self) -> None:
        """Uses a new client, because the old one may have failed over to another node."""
        old, self._caller, self._status = self._caller, self._new_caller(), None
        await old.close()
        if await self.try_barrier(BARRIER_TIMEOUT_S) is not None:
            self._next_probe = None
            raft_log.info("queries run on the file of the local node %s again", self._addr)

    async def try_barrier(self, limit: float) -> Barrier | None:
        try:
            return await self.take_barrier(limit)
        except (RaftError, LocalFault) as error:
            self.stop_using(error)
            return None

    async def take_barrier(self, limit: float) -> Barrier:
        """Raises `InvalidConfig` if the file cannot be used until the setup is changed."""
        sent, mark = time.monotonic(), LATEST.mark
        if (own := self._status) is None:
            found = await self._caller.status(limit)
            own = self._status = self._status or found
        reply = await self._ask(self._caller, limit)
        if (reply.description, reply.schema_cookie) == self._damaged:
            raise sql_error("its file is damaged; restart the node, which rebuilds it")
        if (readers := self._readers) is None or readers.description != reply.description:
            readers = await self._checked_readers(own, reply.description, limit)
        barrier = Barrier(readers, reply.applied, reply.schema_cookie, sent, mark)
        if (latest := self.latest) is None or latest.sent < sent:
            self.latest = barrier
        self._idle_timer = self._idle_timer or self._loop.call_later(_IDLE_TIMEOUT_S, self._close_if_idle)
        return barrier

    async def _ask(self, caller: Caller, limit: float) -> BarrierReply:
        try:
            reply = read_barrier_reply((await caller.ask(BARRIER_QUERY, None, limit)).data)
        except Refused as error:
            if error.code == "raftify.wrong_call":
                raise self._wrong_setup("it has no SQL database; name a member of this cluster") from None
            raise
        if reply is None:
            raise sql_error(
                "it still replicates statements; `raftify_cli status` shows what blocks the switch to pages"
            )
        return reply

    async def _checked_readers(self, own: Status, description: bytes, limit: float) -> ReaderPool:
        readers = ReaderPool(description)
        if own.addr != readers.file.addr:
            raise sql_error("it does not answer queries, so it may be behind, or cut off from the leader")
        member = await self._cluster.member_status(limit)
        members = {id: peer.addr for id, peer in member.peers.items()} | {member.node_id: member.addr}
        is_foreign = members.get(own.node_id) != own.addr or len({own.cluster, member.cluster} - {None}) > 1
        if not is_foreign and member.node_id == own.node_id:  # a copy of a node's directory has the same ids
            theirs = ReaderPool((await self._ask(self._cluster, limit)).description).file
            is_foreign = theirs.addr == own.addr and theirs.opening != readers.file.opening
        if is_foreign:
            raise self._wrong_setup(f"it is not a member of the cluster of {member.addr}; name one that is")
        try:
            await in_thread(lambda: self._check_file(readers))
        except BaseException:
            readers.close()
            raise
        if (current := self._readers) is not None and current.description == description:
            readers.close()  # another barrier was quicker
            return current
        self._forget_file()
        self._readers = readers
        return readers

    def _check_file(self, readers: ReaderPool) -> None:
        if problem := _access_problem(readers.file):
            raise self._wrong_setup(problem)
        readers.run(lambda _: None)

    def _wrong_setup(self, problem: str) -> InvalidConfig:
        return InvalidConfig(f"local={self._addr}: {problem}, or remove the option", field="local", value=self._addr)

    def _close_if_idle(self) -> None:
        self._idle_timer = None
        if (latest := self.latest) is not None and time.monotonic() - latest.sent < _IDLE_TIMEOUT_S:
            self._idle_timer = self._loop.call_later(_IDLE_TIMEOUT_S, self._close_if_idle)
        elif (readers := self._readers) is not None:
            readers.close_idle()

    async def close(self) -> None:
        await cancel_all(list(self._probes))
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        self._forget_file()
        await self._caller.close()


def _access_problem(file: FileDescription) -> str:
    """Opens nothing, because closing a descriptor would release the locks that Python's SQLite has on the file."""
    path = os.fsdecode(file.path)
    if file.host != host_id():
        return "that node runs on another host; name the one on this host"
    try:
        found = os.stat(path)
        is_same = (found.st_dev, found.st_ino) == (file.device, file.inode)
    except PermissionError:
        is_same = True
    except OSError:
        is_same = False
    if not is_same:
        return f"{path} is not the node's file here; mount its directory at the same path in both containers"
    # The other two files are missing only if the node has stopped.
    files = [path, *filter(os.path.exists, (f"{path}-wal", f"{path}-shm"))]
    if not all(os.access(one, os.R_OK, effective_ids=True) for one in files):
        return (
            f"user {os.geteuid()} may not read {path}; run the application as the node's user, or let its group enter "
            "the directory (chmod g+x) and read that file with its -wal and -shm files (chmod g+r)"
        )
    return ""
