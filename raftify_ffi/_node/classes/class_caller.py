"""`ClassCaller`: the typed calls of a node that runs a `Replicated` class.

A member has the state, so it knows the active version, and runs typed queries itself.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from ..._calls.activation import check_activation
from ..._calls.call_marks import LATEST
from ..._calls.calls import Path, check_method, check_migrated_arguments, with_active_version
from ..._calls.routes import Route, suffix_of
from ..._classes.definition.description import query_at
from ..._classes.definition.interface import Interface
from ..._classes.definition.methods import Command, Method, Query
from ..._classes.definition.part_paths import PartMethod
from ..._classes.definition.signature import Signature
from ..._classes.versions.history import refused
from ..._classes.versions.results import check_older_caller, result_reader
from ..._errors import Closed, FormatTooNew, InvalidArgument, NotLeader, RaftError, RaftTimeout, Refused, plain_copy
from ..._ffi.node import NativeNode
from ..._ffi.timeouts import DEFAULT, DEFAULT_MS, Timeout, milliseconds, remaining, seconds
from ..._machine.base import Machine
from ..._machine.queries import answer_local_query
from ..._model.config import Config
from ..._model.isolation import Work
from ..._model.reentrancy import inside_store, refuse_inside_store
from ..node_caller import NodeCaller
from ..read import Read
from ..running import RunningNode
from ..wait_reason import awaited
from .query_batches import QueryBatches


@dataclass(frozen=True, slots=True)
class _QueryRoute:
    """What the calls of one query have in common while one class version is active."""

    interface: Interface
    work: Work
    name: str
    #: The name and the path to the query's part, in encoded form.
    prefix: bytes
    write: Callable[[tuple[Any, ...], dict[str, Any]], bytes]
    result: Callable[[bytes], Any]
    is_isolated: bool


class ClassCaller(NodeCaller):
    """Calls a class through one of its members. Calls and reads wait for the initial state."""

    def __init__(self, node_id: int, config: Config, store: Any, machine: Machine) -> None:
        # The machine clears its cache when another version or library format becomes active.
        super().__init__(node_id, config, store, machine, machine.part_methods)
        self._machine = machine
        self._query_batches: QueryBatches | None = None

    def state(self) -> Any:
        """It becomes a different object when a new version is activated."""
        return self._machine.state

    def monitored_state(self) -> Any:
        return self._machine.monitored_state()

    async def _with_state(self, timeout: Timeout) -> tuple[RunningNode, Timeout]:
        """Like `opened`, but also waits for the initial state, which comes from the log."""
        node, timeout = await self.opened(timeout)
        return node, await _first_state(node, self._machine, timeout)

    def read(self, fn: Callable[[Any], Any] | None, timeout: Timeout) -> Read[Any, Any]:
        if not self._machine.has_begun:
            return Read(lambda: None, self._with_state, self.state, fn, timeout)
        return super().read(fn, timeout)

    async def wait_for_whole_state(self) -> None:
        await self._machine.activation.wait_for_whole_state()

    async def initial_state_needs_activation(self, limit: float | None) -> bool:
        machine = self._machine
        begun = time.monotonic()
        while not machine.has_begun and (left := remaining(limit, begun)) != 0:
            # The state may be in entries that this node has yet to apply. This read does not wait for a missing one.
            if await super().read(lambda _: machine.has_begun, left):
                break

            status = await self.status()
            if status.cluster is not None:  # the entry that sets the cluster's id sets its first version too
                return status.versions is not None and status.versions.in_force < machine.interface.version
            await asyncio.sleep(self.poll_interval(left))
        return False

    async def check_activation(self, version: int, timeout: Timeout, default: float, *, force: bool) -> Timeout:
        _, timeout = await self.opened(timeout, default)
        return await check_activation(self, version, timeout, default, force=force)

    # ---- typed calls -------------------------------------------------------------------------------------------------

    async def _library_format(self, limit: float | None) -> int:
        return self._machine.active_format()

    async def _first_route(
        self, method: Method[Any, Any, Any], path: Path | None, timeout: Timeout
    ) -> tuple[Route, Timeout]:
        machine = self._machine
        if not machine.has_begun:
            _, timeout = await self._with_state(timeout)
        return self._route(machine, method, path), timeout

    def _route(self, machine: Machine, method: Method[Any, Any, Any], path: Path | None) -> Route:
        machine = machine.machine_for(method, path is not None)
        interface = machine.interface
        if path is None:
            signature, prefix = _look_up(machine, method)
        else:
            of_part, prefix = path.method_on(machine, method)
            signature = of_part.signature
        assert prefix is not None
        result = result_reader(method, signature, interface.version)
        return self._keep(Route(method, path, interface, prefix, signature.write, suffix_of(path), result))

    def _route_after_invalid_arguments(self, route: Route, error: InvalidArgument, learned: set[str]) -> Route:
        machine = self._machine
        check_migrated_arguments(error, route.method, machine.interface)
        raise with_active_version(error, machine.interface, max(machine.interfaces)) from None

    async def _route_after_refusal(
        self, route: Route, refusal: Refused, limit: float | None, learned: set[str]
    ) -> Route | None:
        machine = self._machine
        if refusal.code != "raftify.version" or machine.interface is route.interface:
            return None
        # Another version was activated between the call and its position in the log.
        return self._route(machine, route.method, route.path)

    async def _query[T](
        self,
        method: Query[Any, Any, T],
        arguments: tuple[Any, ...],
        named: dict[str, Any],
        timeout: Timeout,
        path: Path | None,
    ) -> T:
        if inside_store():
            refuse_inside_store("call()")
        machine = self._machine
        if not machine.has_begun:
            _, timeout = await self._with_state(timeout)

        while True:
            key = method if path is None else (method, path.data)
            if (route := machine.query_routes.get(key)) is None:
                owner = machine.machine_for(method, path is not None)
                route = owner.query_routes.get(key) or _query_route(owner, method, path)
            try:
                data = route.write(arguments, named)
            except InvalidArgument as error:
                check_migrated_arguments(error, method, route.interface)
                raise with_active_version(error, route.interface, max(machine.interfaces)) from None

            try:
                answer = await self._run_query(route, data, timeout)
            finally:
                LATEST.ended()
            if answer is None:
                continue  # another version has become active meanwhile
            try:
                return route.result(answer)  # type: ignore[no-any-return]
            except msgspec.DecodeError as error:
                raise RaftError(f"the result does not match {method!r} ({error}); call {route.name}") from None

    def _run_query(self, route: _QueryRoute, data: bytes, timeout: Timeout) -> Awaitable[bytes | None]:
        """Runs a query on this member, once all previously acknowledged writes are applied."""
        queries = self._query_batches
        if queries is None or queries.node is not self.running or asyncio._get_running_loop() is not queries.node.home:
            return self._run_query_at_home(route, data, timeout)
        timeout_ms = DEFAULT_MS if timeout is DEFAULT else milliseconds(timeout)
        return queries.put(route.work, route.name, route.prefix, data, timeout_ms, route.is_isolated)

    async def _run_query_at_home(self, route: _QueryRoute, data: bytes, timeout: Timeout) -> bytes | None:
        """Waits for the node to open, and moves to its event loop."""
        node, timeout = await self.opened(timeout)
        if asyncio.get_running_loop() is not node.home:
            return await node.bridge.at_home(self._run_query_at_home(route, data, timeout), self.limit(timeout))
        if self._query_batches is None or self._query_batches.node is not node:
            self._query_batches = QueryBatches(node)
        return await self._run_query(route, data, timeout)


async def _first_state(node: RunningNode, machine: Machine, timeout: Timeout) -> Timeout:
    """Waits until the initial state is available, and returns the remaining timeout. Raises if the node stops first, or
    if its application is too old for the cluster.
    """
    if machine.has_begun:
        return timeout
    limit = seconds(timeout, node.request_timeout)
    since = time.monotonic()
    bootstrap = machine.bootstrap
    begun, ended = asyncio.ensure_future(bootstrap.begun.wait()), asyncio.ensure_future(node.ended.wait())
    rejected = asyncio.ensure_future(bootstrap.rejected.wait())
    # The engine fails this read immediately if the application is too old, or the state is invalid.
    serves = asyncio.ensure_future(node.request(NativeNode.read, limit, node.request_timeout))
    try:
        await asyncio.wait([begun, ended, rejected, serves], timeout=limit, return_when=asyncio.FIRST_COMPLETED)
        if serves.done() and isinstance(error := serves.exception(), (FormatTooNew, NotLeader)):
            raise plain_copy(error)
        left = remaining(limit, since)
        await asyncio.wait([begun, ended, rejected], timeout=left, return_when=asyncio.FIRST_COMPLETED)
        if ended.done():
            raise plain_copy(ended.result() or Closed(f"{node.name} is closed"))
        if not begun.done():
            if rejected.done():
                raise plain_copy(rejected.result())
            name = machine.interface.cls.__name__
            reason = bootstrap.obstacle or f"no leader has written the initial state of {name} yet"
            if not bootstrap.obstacle and (now := node.status()).leader_id is None:
                reason += f": {awaited(now, {})}. To wait longer, first call wait_for(ready=True, timeout=…)"
            elif not bootstrap.obstacle and bootstrap.problems:
                reason += f": {bootstrap.problems[0]}"
            raise RaftTimeout(f"{node.name}: timed out after {limit:g} s: {reason}", retryable=True)
    finally:
        for waiting in (begun, ended, rejected, serves):
            waiting.cancel()
        await asyncio.gather(serves, return_exceptions=True)
    return remaining(limit, since)


def _query_route(machine: Machine, query: Query[Any, Any, Any], path: Path | None) -> _QueryRoute:
    """Looks up a query in the active version, and keeps the route for later calls."""
    # Another thread may activate a version meanwhile. It replaces the cache after the interface.
    routes = machine.query_routes
    interface = machine.interface
    method, _ = _look_up(machine, query) if path is None else path.method_on(machine, query)
    signature = method.signature if isinstance(method, PartMethod) else method
    result = result_reader(query, signature, interface.version)

    work = partial(answer_local_query, machine, interface, method)
    encoded_path = suffix_of(path)
    prefix = msgspec.msgpack.encode((signature.where, encoded_path))
    route = _QueryRoute(
        interface, work, signature.where, prefix, signature.write, result, machine.isolation is not None
    )
    routes.keep(query if path is None else (query, path.data), route, len(encoded_path))
    return route


def _look_up(machine: Machine, method: Method[Any, Any, Any]) -> tuple[Signature, bytes | None]:
    """Returns the method's signature in the active version, and the prefix of its encoded calls (None for a query).
    Callers may pass the method of any version that this application knows.
    """
    interface = machine.interface
    kinds = {one.cls for one in machine.interfaces.values()}
    check_method(method, f"{interface.cls.__name__}.")
    bases = {base for kind in kinds for base in kind.__mro__}
    if method.owner not in bases and str(method.owner) in map(str, bases):  # the same module and name
        text = (
            f"{interface.cls.__name__} was defined again, but the node still runs the definition that it was started "
            "with; to use the new one, close the node and start it again"
        )
        if not any(type(getattr(kind, method.__name__, None)) is type(method) for kind in kinds):
            raise InvalidArgument(f"{method!r}: {text}")
        machine.warn_once(f"definition {id(method.owner)}", text)
    elif method.owner not in bases:
        places = [part for part in interface.parts.values() if method.owner and issubclass(part.cls, method.owner)]
        hint = (
            f"; {places[0].where} is {places[0].text}, so use raft.at({places[0].attribute!r}, …).call(…)"
            if places
            else ""
        )
        raise InvalidArgument(
            f"{method!r} is not a method of {interface.cls.__name__}, which is this node's store{hint}"
        )
    mine = getattr(interface.cls, method.__name__, None)
    if isinstance(method, Command):
        name = mine.name if isinstance(mine, Command) else method.name
        signature = interface.commands.get(name)
        beginning = interface.beginning(name)
    else:
        signature = query_at(mine, interface.version)
        beginning = None
    if signature is None:
        following = interface.version + 1
        cure = f"; once every member runs the new application, run: raftify_cli version set ADDR {following}"
        raise refused(
            f"{method!r} does not exist in version {interface.version} of {interface.name}, which is the active "
            f"version{cure if following in machine.interfaces else ''}",
            interface.version,
        ).of_the_library()
    check_older_caller(method, signature, interface)
    return signature, beginning
