"""An asyncio client for each system, behind one interface."""

import asyncio
import itertools
import sys
import time
from abc import ABC, abstractmethod
from contextlib import AsyncExitStack, suppress
from enum import Enum, auto

from cluster import OUT

from raftify_ffi import RaftError, RaftServiceClient, kit

from ..services import Service
from .node import Register

#: The default deadline of raftify_ffi. etcd's client gets the same.
DEADLINE_S = 5
LOCK_TTL_S = 10


class Outcome(Enum):
    SUCCEEDED = auto()
    #: The write has failed, and has certainly had no effect.
    REJECTED = auto()
    UNKNOWN = auto()


class Writer(ABC):
    @abstractmethod
    async def open(self, stack: AsyncExitStack, ports: list[int]) -> None:
        """Connects, beginning at the first port."""

    @abstractmethod
    async def write(self, value: str, cost: float = 0.0) -> Outcome:
        """Makes one write, which takes `cost` seconds to apply."""

    @abstractmethod
    async def hold_lock(self, name: str, is_held: asyncio.Event) -> None:
        """Returns when the lock is lost."""

    @abstractmethod
    async def term(self) -> int: ...


class RaftifyWriter(Writer):
    async def open(self, stack: AsyncExitStack, ports: list[int]) -> None:
        addrs = [f"127.0.0.1:{port}" for port in ports]
        self._client = await stack.enter_async_context(RaftServiceClient.connect(*addrs))

    @abstractmethod
    async def _send(self, value: str, cost: float) -> None: ...

    async def write(self, value: str, cost: float = 0.0) -> Outcome:
        try:
            await self._send(value, cost)
        except RaftError as error:
            return Outcome.REJECTED if error.committed is False else Outcome.UNKNOWN
        return Outcome.SUCCEEDED

    async def hold_lock(self, name: str, is_held: asyncio.Event) -> None:
        with suppress(kit.LeaseLost):
            async with kit.on(self._client) as shared, shared.lock(name, ttl=LOCK_TTL_S):
                is_held.set()
                await asyncio.Future()

    async def term(self) -> int:
        return (await self._client.status()).term


class ClassWriter(RaftifyWriter):
    async def _send(self, value: str, cost: float) -> None:
        await self._client.call(Register.write, value, cost)


class KitWriter(RaftifyWriter):
    async def open(self, stack: AsyncExitStack, ports: list[int]) -> None:
        await super().open(stack, ports)
        self._shared = await stack.enter_async_context(kit.on(self._client))

    async def _send(self, value: str, cost: float) -> None:
        if cost:
            await self._shared.counter(str(cost)).add()
        else:
            await self._shared.dict("values").set("key", value)


class SqlWriter(RaftifyWriter):
    async def open(self, stack: AsyncExitStack, ports: list[int]) -> None:
        await super().open(stack, ports)
        self._db = kit.SqliteStore.on(self._client)
        await self._db.execute("CREATE TABLE IF NOT EXISTS register AS SELECT 0 AS writes, '' AS value")

    async def _send(self, value: str, cost: float) -> None:
        await self._db.execute("UPDATE register SET value = ?, writes = writes + 1 + work(?)", [value, cost])


class EtcdWriter(Writer):
    """aetcd, which moves to the next member after a failure. The cost of a write is set by slowing etcd's disk."""

    async def open(self, stack: AsyncExitStack, ports: list[int]) -> None:
        sys.path.append(str(OUT / "peers" / "clients"))
        import aetcd
        import grpc

        self._error = aetcd.ClientError
        self._too_many_requests = grpc.StatusCode.RESOURCE_EXHAUSTED
        own_connection = {"grpc.use_local_subchannel_pool": 1, "grpc.enable_http_proxy": 0}
        clients = [aetcd.Client("127.0.0.1", port, timeout=DEADLINE_S, options=own_connection) for port in ports]
        self._clients = itertools.cycle([await stack.enter_async_context(client) for client in clients])
        self._client = next(self._clients)

    async def write(self, value: str, cost: float = 0.0) -> Outcome:
        try:
            await self._client.put(b"key", value.encode())
        except self._error as error:
            self._client = next(self._clients)
            is_rejected = error.__cause__.code() == self._too_many_requests
            return Outcome.REJECTED if is_rejected else Outcome.UNKNOWN
        return Outcome.SUCCEEDED

    async def hold_lock(self, name: str, is_held: asyncio.Event) -> None:
        # A lock of etcd lasts as long as its lease.
        lease = await self._client.lease(LOCK_TTL_S)
        renewed = time.monotonic()
        is_held.set()
        while time.monotonic() - renewed < LOCK_TTL_S:
            await asyncio.sleep(max(0.5, renewed + LOCK_TTL_S / 3 - time.monotonic()))
            with suppress(self._error):
                if (await self._client.refresh_lease(lease.id)).TTL <= 0:
                    return
                renewed = time.monotonic()

    async def term(self) -> int:
        return (await self._client.status()).raft_term


WRITERS = {"class": ClassWriter, "kit": KitWriter, "sql": SqlWriter, "etcd": EtcdWriter}


async def connect(stack: AsyncExitStack, system: str, service: Service, first: int) -> Writer:
    """Returns a client that began at the node `first`, and has opened its session."""
    ports = sorted(service.ports.values(), key=lambda port: port != service.ports[first])
    writer = WRITERS[system]()
    await writer.open(stack, ports)
    if await writer.write("first") is not Outcome.SUCCEEDED:
        raise SystemExit(f"the first write failed; see {OUT / service.directory.name}-*.err")
    return writer
