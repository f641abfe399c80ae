"""Sends a command of a `Replicated` class, or of one of its parts, from a client."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final

from .._errors import InvalidArgument, Refused
from .._replicated.calls import Path, beginning_of, check_method, owner_of, with_active_version
from .._replicated.methods import Command, Method
from .._replicated.replicated import interface_of, layout_of, signature_of, versions_of

if TYPE_CHECKING:
    from .client import RaftServiceClient

#: The delay before a retry while the cluster is being bootstrapped.
_RETRY_DELAY_S: Final = 0.05


async def call_client(
    client: RaftServiceClient,
    method: Method[Any, Any, Any],
    arguments: tuple[Any, ...],
    named: dict[str, Any],
    limit: float | None,
) -> Any:
    """Calls a command from a client. Retries while the cluster has no initial state, and retries with another version
    if the cluster rejects this one. In both cases the command certainly did not run.
    """
    check_method(method, "Accounts.")
    if not isinstance(method, Command):
        raise InvalidArgument(f"{method!r}: a client can only call @command or @query methods")
    signature_of(method)  # raises for a method outside of a class
    assert method.owner is not None
    interfaces, newest = versions_of(method.owner), interface_of(method.owner)
    interface = interfaces.get(client._versions.get(newest.name, newest.version), newest)
    begun = time.monotonic()
    #: Whether the cluster has reported its active version during this call.
    told = False
    while True:
        # The cluster may have been upgraded since it last replied. So a call that the older version does not accept is
        # sent with the newest one, and the cluster reports which version is active.
        if method.name not in interface.commands:
            interface = newest
        signature = interface.commands[method.name]
        try:
            version, written = signature.write_oldest(arguments, named, interface.version)
        except InvalidArgument as error:
            if interface is newest or told:
                raise with_active_version(error, interface, newest.version) from None
            interface = newest
            continue
        data = interface.beginning(method.name, version) + written
        left = None if limit is None else max(0.0, begun + limit - time.monotonic())
        try:
            return signature.result(await client._propose_once(data, left))
        except Refused as error:
            if error.code == "raftify.version" and isinstance(error.data, dict):
                in_force = error.data.get("version")
                other = interfaces.get(in_force) if isinstance(in_force, int) else None
                if other is None or other is interface or method.name not in other.commands:
                    raise
                client._versions[newest.name] = other.version
                interface, told = other, True
                continue
            if not error.retryable or (left is not None and left <= _RETRY_DELAY_S):
                raise
        await asyncio.sleep(_RETRY_DELAY_S)


async def call_client_at(
    client: RaftServiceClient,
    path: Path,
    method: Method[Any, Any, Any],
    arguments: tuple[Any, ...],
    named: dict[str, Any],
    limit: float | None,
) -> Any:
    """Calls a command of a part from a client, which knows only the part's class. A part's command only gains optional
    arguments unless it changes its name, so the call uses the oldest version that can express it.
    """
    owner = owner_of(method)
    if not isinstance(method, Command):
        raise InvalidArgument(f"{method!r}: a client can only call @command or @query methods")
    signature = signature_of(method)
    version, written = signature.write_oldest(arguments, named, layout_of(owner).since.get(method.name, 1))
    data = beginning_of(owner.__raftify__.name, version, method.name) + written + path.data
    begun, left = time.monotonic(), limit
    while True:
        try:
            return signature.result(await client._propose_once(data, left))
        except Refused as error:
            if not error.retryable or (left is not None and left <= _RETRY_DELAY_S):
                raise
        await asyncio.sleep(_RETRY_DELAY_S)  # the cluster is being bootstrapped
        left = None if limit is None else max(0.0, begun + limit - time.monotonic())
