"""The methods of `Raft` that use the state machine: calls, proposals, reads and watches."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine, Iterable
from typing import TYPE_CHECKING, Any, Literal, TypeVar, cast, overload

from .._bridge.proposals import outcomes_of
from .._client.activation import check_activation
from .._client.selections import NodeAt, Within
from .._ffi.library import lib
from .._ffi.timeouts import DEFAULT, DEFAULT_MS, Timeout, milliseconds, remaining, seconds
from .._model.native_config import checked
from .._model.prepare import quota_bytes
from .._model.reentrancy import inside_store, refuse_inside_store
from .._model.store import Buffer, command_bytes
from .._model.watch import Watch
from .._replicated.calls import Path
from .._replicated.methods import Method, P, Query, R
from .._replicated.query_calls import question_of
from .raft_base import RaftBase
from .read import Read, run_reader

if TYPE_CHECKING:
    from .raft import Raft

S = TypeVar("S")
T = TypeVar("T")

if TYPE_CHECKING:
    from .raft import Raft


class RaftCommands(RaftBase[S]):
    """Commands and reads."""

    def call(self, method: Method[S, P, R], /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R]:
        """Calls a command or query of a `Replicated` store, and returns its result.

        You can call any node. Arguments and results are copied. If the leader is lost, the node retries a command
        until its deadline, and the command is still applied at most once. Set the deadline with `within`.

        Args:
            method: A `@command` or `@query` method, taken from the class.
            *args: Positional arguments for the method.
            **kwargs: Keyword arguments for the method.

        Raises:
            InvalidArgument: The arguments do not match the method. Nothing was proposed.
            Refused: The method raised `Refused`.
            ApplyError: The command raised another exception.
            RaftTimeout: The deadline passed. Check `committed`.
            SessionExpired: The cluster dropped the node's session during a retry, so the outcome is unknown.

        Example:
            ```python
            balance = await raft.call(Accounts.withdraw, "ann", 10)
            ```
        """
        # Not `async`, to save one coroutine on each call.
        return self._caller.call(method, args, kwargs)

    def within(self, timeout: Timeout = DEFAULT, *, session: bool = True) -> Within[S]:
        """Sets the deadline for a call: `await raft.within(2.0).call(…)`.

        Args:
            timeout: The deadline in seconds, or None for no limit.
            session: If False, a command is sent only once, as with `propose`. If the leader is lost, the call then
                fails with an unknown outcome.
        """
        return Within(self._caller.call, timeout, None, session)

    def at(self, *path: object) -> NodeAt:
        """Selects a part of a `Replicated` store, so that you can call its commands and queries.

        Args:
            *path: The field's name, followed by a key if the field is a dict of parts. Repeat for nested parts.

        Example:
            ```python
            await raft.at("queues", "mail").call(Queue.put, "a letter")
            ```
        """
        return NodeAt(self._caller.call, self._caller.watch, Path(path))

    async def set_state_quota(self, quota: int | None, *, timeout: Timeout = DEFAULT) -> None:
        """Sets the cluster's state quota, and enforces it. The value survives restarts and leader changes.

        Args:
            quota: The maximum size of the state in bytes. None returns to the members' `state_quota` settings.

        Raises:
            InvalidArgument: The store reports no size, or a member runs a release without quotas.
        """
        refuse_inside_store("set_state_quota()")
        size = quota_bytes(quota)
        await self._caller.request(lib.raftify_set_state_quota, size, timeout=timeout, default=self._change_timeout)

    async def set_version(self, version: int, *, timeout: Timeout = DEFAULT) -> None:
        """Activates the next version of the store on all members, at the same log entry.

        A store's versions are those of its `Replicated` class, or its `applies_versions`. Returns once this node's
        store has switched to the new version. You cannot go back to an earlier one.

        Raises:
            MembershipError: A member is unavailable or does not support the version. The message names it. Nothing
                was changed.
            ApplyError: The class's `upgrade` or an `on_activation` method raised, and the class keeps running the
                previous version. If `committed` is False, a check failed beforehand, and you can still roll back.
        """
        refuse_inside_store("set_version()")
        number = checked("version", "count", version)
        if needed := self._node_store.activation_formats.get(number):
            limit = seconds(timeout, self._change_timeout)
            timeout = await wait_for_format(cast("Raft[Any]", self), number, needed, limit)
        if self._caller.machine is not None:
            _, timeout = await self._caller.opened(timeout, self._change_timeout)
            timeout = await check_activation(self._caller, number, timeout, self._change_timeout)
        await self._caller.request(
            lib.raftify_set_machine_version, number, timeout=timeout, default=self._change_timeout
        )

    async def propose(self, data: Buffer, *, timeout: Timeout = DEFAULT) -> bytes:
        """Replicates a command, and returns the result of the store's `apply`.

        You can call any node: a follower forwards the command to the leader. When this returns, the command is on
        the disks of a majority of the voters, and this node has applied it. If it raises, the error's `committed`
        says whether the command took effect: True, False, or None for unknown.

        Args:
            data: The command, which is passed to `apply`.
            timeout: The deadline in seconds, or None for no limit.

        Raises:
            ApplyError: `apply` raised. The command is committed.
            Overloaded: The node has too much pending work, and rejected the command.
            ProposalTooLarge: The command exceeds `max_proposal_size`.
            NoLeader: No leader was found before the deadline.
            RaftTimeout: The deadline passed.
            LeadershipLost: The leader was lost before it replied.
        """
        if inside_store():
            refuse_inside_store("propose()")
        command = data if type(data) is bytes else command_bytes(data)
        if (outbox := self._caller.outbox(False)) is None:
            outbox, timeout = await self._caller.open_outbox(False, timeout)
        return await outbox.put(command, DEFAULT_MS if timeout is DEFAULT else milliseconds(timeout))

    @overload
    async def propose_many(
        self, commands: Iterable[Buffer], *, timeout: Timeout = DEFAULT, return_exceptions: Literal[False] = False
    ) -> list[bytes]: ...
    @overload
    async def propose_many(
        self, commands: Iterable[Buffer], *, timeout: Timeout = DEFAULT, return_exceptions: bool
    ) -> list[bytes | BaseException]: ...
    async def propose_many(
        self, commands: Iterable[Buffer], *, timeout: Timeout = DEFAULT, return_exceptions: bool = False
    ) -> list[Any]:
        """Replicates several commands in order, and returns their results in the same order.

        The node accepts either all the commands or none. The call waits for every outcome, and then raises the first
        failure, if there is one.

        Args:
            commands: The commands, each as for `propose`.
            timeout: The deadline in seconds, or None for no limit.
            return_exceptions: If True, each failure is returned in the list instead of being raised.

        Raises:
            Overloaded: The node rejected the whole batch.
        """
        refuse_inside_store("propose_many()")
        taken = list(commands)
        if not set(map(type, taken)) <= {bytes}:
            taken = [command_bytes(data) for data in taken]
        outbox, timeout = await self._caller.open_outbox(False, timeout)
        ms = milliseconds(timeout)
        if not taken:
            return []
        return await outcomes_of(outbox.put_all(cast("list[bytes]", taken), ms), return_exceptions)

    @overload
    def read(self, fn: None = None, *, timeout: Timeout = DEFAULT) -> Read[S, None]: ...
    @overload
    def read(self, fn: Callable[[S], T], *, timeout: Timeout = DEFAULT) -> Read[S, T]: ...
    def read(self, fn: Callable[[S], Any] | None = None, *, timeout: Timeout = DEFAULT) -> Read[S, Any]:
        """Performs a linearizable read, on any node.

        The store reflects every write that any node acknowledged before this call. There are three forms:

        - `await raft.read(fn)` returns `fn(store)`.
        - `await raft.read()` returns None once the store is up to date. You then read the store directly.
        - `async with raft.read() as store:` passes the store to the block.

        In the last two forms, the guarantee holds only until your code next awaits something.

        Raises:
            NoLeader: No leader was found before the deadline.
            RaftTimeout: The cluster did not confirm the read before the deadline.
        """
        return self._caller.read(fn, timeout)

    def stale_read(self, fn: Callable[[S], T]) -> T:
        """Returns `fn(store)` for this node's current state, without contacting the cluster.

        The state may be out of date. If your `apply` is async, `fn` may see a command that is only partly applied.

        Raises:
            RuntimeError: The call was made outside the node's home loop.
        """
        node = self._caller.node()
        if asyncio.get_running_loop() is not node.home:
            raise RuntimeError("stale_read() must be called on the node's own event loop; on other loops, use read(fn)")
        return run_reader(fn, self.store)

    async def query(self, data: Buffer, *, timeout: Timeout = DEFAULT) -> bytes:
        """Passes `data` to the store's `query` method, and returns the result. This is a linearizable read.

        It matches `RaftServiceClient.query`. On a node you can also use `read`, which takes any function.
        """
        return (await self._caller.ask(command_bytes(data), None, timeout)).data

    @overload
    def watch(self, what: Query[S, P, R], /, *args: P.args, **kwargs: P.kwargs) -> Watch[R]: ...
    @overload
    def watch(self, what: Buffer, /) -> Watch[bytes]: ...
    def watch(self, what: Any, /, *args: Any, **kwargs: Any) -> Watch[Any]:
        """Returns an async iterator that yields a query's current result, and a new one whenever it changes.

        Results never go back in time. Intermediate results are skipped if they follow each other within 50 ms, or if
        you consume them too slowly. While there is no leader, the iterator waits.

        Args:
            what: A `@query` method of a `Replicated` class, or bytes for the store's `query` method.
            *args: Positional arguments for the query.
            **kwargs: Keyword arguments for the query.

        Example:
            ```python
            async for total in raft.watch(Accounts.total):
                print(total)
            ```
        """
        return self._caller.watch(question_of(what, args, kwargs))


# Orders the activation of a class version after that of the library format that it needs.


async def wait_for_format(raft: Raft[Any], version: int, needed: int, timeout: float | None) -> float | None:
    """Waits while the leader is about to activate the format that a version needs. Returns the remaining timeout."""
    limit, begun = timeout, time.monotonic()
    while timeout != 0:
        status = await raft.wait_for(ready=True, timeout=timeout)
        is_active = status.versions is not None and status.versions.in_force >= version
        if is_active or status.format is None or status.format.active >= needed or status.format.waiting_for:
            break
        await asyncio.sleep(raft.config.tick_interval)
        timeout = remaining(limit, begun)
    return timeout
