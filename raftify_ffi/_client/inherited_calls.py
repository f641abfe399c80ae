"""Lets a client call a command through the base class that defines it, as a member can.

A logged call must name the cluster's exact class, because the version hash excludes base classes. A client may only
know a base class, so it looks up the name of the cluster's class after its first call is rejected.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Final

from msgspec import msgpack

from .._errors import RaftError, Refused
from .._model.watch import Plain, answer_to
from .._replicated.calls import Path
from .._replicated.description import Description, describe_method
from .._replicated.methods import Command, Method
from .._replicated.replicated import LIBRARY, signature_of
from .call import call_client, call_client_at

if TYPE_CHECKING:
    from .client import RaftServiceClient

#: The error codes for a call that names the wrong class. The command has not run.
_WRONG_CLASS_CODES: Final = ("raftify.wrong_call", "raftify.version")


async def call_command(
    client: RaftServiceClient,
    path: Path | None,
    method: Method[Any, Any, Any],
    arguments: tuple[Any, ...],
    named: dict[str, Any],
    limit: float | None,
) -> Any:
    """Calls a command from a client, under the name of the cluster's class if that inherits the command."""
    deadline = None if limit is None else time.monotonic() + limit
    place = b"" if path is None else path.data

    async def call_as(start: tuple[str, int]) -> Any:
        signature = signature_of(method)
        version, written = signature.write_oldest(arguments, named, start[1])
        data = _start(start[0], version, method.name, place) + written + place
        return signature.result(await client._propose_once(data, _left(deadline)))

    try:
        if client._inherited and isinstance(method, Command) and (start := client._inherited.get((method, place))):
            return await call_as(start)
        if path is None:
            return await call_client(client, method, arguments, named, limit)
        return await call_client_at(client, path, method, arguments, named, limit)
    except Refused as error:
        if error.code not in _WRONG_CLASS_CODES or not isinstance(method, Command):
            raise
        start = await _look_up(client, method, place, deadline, error)
    client._inherited.keep((method, place), start, len(place))
    return await call_as(start)


async def _look_up(
    client: RaftServiceClient, method: Command[Any, Any, Any], path: bytes, deadline: float | None, refusal: Refused
) -> tuple[str, int]:
    """Returns the name and active version of the cluster's class. Raises `refusal` if that class does not derive
    from the method's class.
    """
    assert method.owner is not None
    question = Plain(_start(LIBRARY, 1, "interface", path) + msgpack.encode({}) + path)
    try:
        answer = await answer_to(client._ask, question, None, _left(deadline))
    except RaftError:
        raise refusal from None
    theirs = msgpack.decode(answer.data, type=Description)
    if method.owner.__raftify__.name not in theirs.bases:
        raise refusal
    signature = signature_of(method).at(theirs.version)
    if msgpack.encode(describe_method(method.name, "command", signature)) not in map(msgpack.encode, theirs.methods):
        raise Refused(
            f"{theirs.cls} does not have {signature.where} with these parameters, defaults and result; call the method of "
            f"{theirs.cls} instead",
            code="raftify.wrong_call",
            committed=False,
        )
    return theirs.cls, theirs.version


def _start(cls: str, version: int, name: str, path: bytes) -> bytes:
    """Returns the encoded prefix of a call, up to its arguments. A call to a part has its path as a fifth value."""
    return (b"\x95" if path else b"\x94") + b"".join(map(msgpack.encode, (cls, version, name)))


def _left(deadline: float | None) -> float | None:
    return None if deadline is None else max(0.0, deadline - time.monotonic())
