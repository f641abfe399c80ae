"""The query that makes nodes rehearse a datastore's migration (docs/reference/call-format.md, "Calls for admins")."""

import asyncio
import secrets
from typing import Final

import msgspec
from msgspec import msgpack

from .._classes.admin_calls import AdminCall
from .._formats import ADMIN_PREFIX
from .._model.watch import Plain
from .._util.backoff import Backoff
from .caller import Caller

_POLL_BACKOFF: Final = Backoff(first=0.02, longest=0.5)


class Rehearse(AdminCall, tag="rehearse"):
    """The first query with a token starts the work. Each gets None until that has ended, and then an `Outcome`."""

    version: int
    token: str
    #: With an index, only this node rehearses, on the state at that index. Otherwise it asks every member to.
    index: int | None = None


class Outcome(msgspec.Struct, frozen=True):
    node_id: int
    #: Why the version must not be activated.
    obstacle: str = ""
    #: Whether that is because the members have different releases.
    is_about_members: bool = False
    #: For one node: its hash of the version, the last command in the state that it has used, and the hash of the result.
    definition: str = ""
    last_command: int = 0
    digest: bytes = b""


async def rehearse(caller: Caller, version: int, index: int | None, limit: float | None) -> Outcome:
    """Waits for as long as the node replies within `limit`, because the work grows with the state."""
    query = Plain(ADMIN_PREFIX + msgpack.encode(Rehearse(version, secrets.token_hex(8), index)))
    polls = 0
    while (outcome := msgpack.decode(await caller.answer(query, limit), type=Outcome | None)) is None:
        await asyncio.sleep(_POLL_BACKOFF.delay(polls))
        polls += 1
    return outcome
