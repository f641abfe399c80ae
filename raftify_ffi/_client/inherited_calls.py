"""Lets a client call a command through the base class that defines it, as a member can.

A logged call must name the cluster's exact class, because the version hash excludes base classes. A client may only
know a base class, so it looks up the name of the cluster's class after its first call is rejected.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import msgpack

from .._errors import RaftError, Refused
from .._model.watch import Plain, answer_to
from .._replicated.description import Description, describe_method
from .._replicated.replicated import LIBRARY, signature_of
from .routes import Route, call_prefix

if TYPE_CHECKING:
    from .client import RaftServiceClient


async def inherited_route(client: RaftServiceClient, refused: Route, limit: float | None, refusal: Refused) -> Route:
    """Returns the route with the name and active version of the cluster's class. Raises `refusal` if that class does
    not derive from the method's class.
    """
    method, path = refused.method, refused.path
    assert method.owner is not None
    question = Plain(call_prefix(LIBRARY, 1, "interface", path) + msgpack.encode({}) + path)
    try:
        answer = await answer_to(client._ask, question, None, limit)
    except RaftError:
        raise refusal from None
    theirs = msgpack.decode(answer.data, type=Description)
    if method.owner.__raftify__.name not in theirs.bases:
        raise refusal
    if all(one.name != method.name for one in theirs.methods):
        raise Refused(f"{theirs.cls} has no command {method.name!r}", code="raftify.wrong_call", committed=False)
    signature = signature_of(method).at(theirs.version)
    if msgpack.encode(describe_method(method.name, "command", signature)) not in map(msgpack.encode, theirs.methods):
        raise Refused(
            f"{theirs.cls} does not have {signature.where} with these parameters, defaults and result; call the method of "
            f"{theirs.cls} instead",
            code="raftify.wrong_call",
            committed=False,
        )
    return Route(method, signature_of(method), theirs.cls, theirs.version, path)
