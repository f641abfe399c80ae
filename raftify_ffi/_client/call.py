"""Sends a command of a `Replicated` class, or of one of its parts, from a client.

The first attempt takes the route of the previous call (`routes.py`). A command is retried only after a refusal that
proves that it did not run: the cluster has no initial state yet, or knows the class by another version or name.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final

from .._errors import InvalidArgument, Refused
from .._ffi.timeouts import DEFAULT, DEFAULT_MS, Timeout, milliseconds, seconds
from .._replicated.calls import Path, owner_of, with_active_version
from .._replicated.methods import Method
from .._replicated.replicated import interface_of, versions_of
from .inherited_calls import inherited_route
from .routes import Route

if TYPE_CHECKING:
    from .client import RaftServiceClient

#: The delay before a retry while the cluster is being bootstrapped.
_RETRY_DELAY_S: Final = 0.05
#: The error codes for a call that names the wrong class or version.
_WRONG_CLASS_CODES: Final = ("raftify.wrong_call", "raftify.version")


async def call_command(
    client: RaftServiceClient,
    method: Method[Any, Any, Any],
    arguments: tuple[Any, ...],
    named: dict[str, Any],
    timeout: Timeout,
    path: Path | None,
) -> Any:
    """Calls a command from a client."""
    route = client._routes.known(method, path) or client._routes.choose(method, path)
    begun, refusal = time.monotonic(), None
    try:
        data = route.encode(arguments, named)
    except InvalidArgument:
        pass  # a newer version may accept the arguments
    else:
        try:
            if (outbox := client._call_outbox()) is None:
                return route.result(await client._propose_once(data, seconds(timeout, client._timeout)))
            future = outbox.put(data, DEFAULT_MS if timeout is DEFAULT else milliseconds(timeout))
            try:
                return route.result(await future)
            except asyncio.CancelledError:
                outbox.give_up(future)
                raise
        except Refused as error:
            if not may_retry(error):
                raise
            refusal = error
    return await retry_command(client, route, arguments, named, timeout, begun, refusal)


def may_retry(refusal: Refused) -> bool:
    """Whether `retry_command` may find another way after this refusal."""
    return refusal.retryable or refusal.code in _WRONG_CLASS_CODES


async def retry_command(
    client: RaftServiceClient,
    route: Route,
    arguments: tuple[Any, ...],
    named: dict[str, Any],
    timeout: Timeout,
    begun: float,
    refusal: Refused | None,
) -> Any:
    """Continues a call whose first attempt was refused, or could not be encoded if `refusal` is None."""
    limit = seconds(timeout, client._timeout)

    def left() -> float | None:
        return None if limit is None else max(0.0, begun + limit - time.monotonic())

    #: Whether the cluster has reported its active version, and its class, during this call.
    knows_version = knows_class = False
    while True:
        if refusal is not None:
            remaining = left()
            if (active := _in_active_version(route, refusal)) is not None:
                client._versions[active.cls] = active.version
                route, knows_version = active, True
            elif refusal.code in _WRONG_CLASS_CODES and not knows_class:
                route, knows_class = await inherited_route(client, route, remaining, refusal), True
                client._routes.keep(route)
            elif refusal.retryable and (remaining is None or remaining > _RETRY_DELAY_S):
                await asyncio.sleep(_RETRY_DELAY_S)
            else:
                raise refusal
            refusal = None
        try:
            data = route.encode(arguments, named)
        except InvalidArgument as error:
            if route.interface is None:
                raise
            newest = interface_of(owner_of(route.method))
            if route.interface is newest or knows_version:
                raise with_active_version(error, route.interface, newest.version) from None
            # The cluster may have been upgraded since it last replied. If not, it reports which version is active.
            route = Route.to_root(route.method, newest)
            continue
        try:
            return route.result(await client._propose_once(data, left()))
        except Refused as error:
            refusal = error


def _in_active_version(route: Route, refusal: Refused) -> Route | None:
    """Returns the route in the version that the refusal reports as active, if that is another one with this command."""
    if route.interface is None or refusal.code != "raftify.version" or not isinstance(refusal.data, dict):
        return None
    version = refusal.data.get("version")
    active = versions_of(owner_of(route.method)).get(version) if isinstance(version, int) else None
    if active is None or active is route.interface or route.method.name not in active.commands:
        return None
    return Route.to_root(route.method, active)
