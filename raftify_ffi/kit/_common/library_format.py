"""Lets a command wait for the library format that it needs. Old data stays in its format until all members connect."""

import asyncio
import time
from contextlib import suppress
from typing import Any, Final

from ..._calls.caller import Caller
from ..._classes.definition.methods import Command, Method
from ..._errors import OLDER_RELEASE, ConnectionFailed, RaftTimeout, Refused
from ..._ffi.timeouts import remaining
from ..._formats import HOSTED_KIT_FORMAT
from ..._util.backoff import Backoff

#: The format that added the part `_channels` to `SharedState`.
_CHANNELS_FORMAT: Final = 2
_BACKOFF: Final = Backoff(first=0.02, longest=0.5)


def lacks_channels(refusal: Refused) -> bool:
    """Returns whether the state has no channels, either in its library format or because it is the application's."""
    return _says(refusal, "has no part '_channels'")


def missing_format(method: Method[Any, Any, Any], refusal: Refused) -> int | None:
    """Returns the library format that a command needs, if the refusal may mean that it was not active."""
    if not isinstance(method, Command):
        return None
    if refusal.code == OLDER_RELEASE:  # a datastore's leader says so
        return HOSTED_KIT_FORMAT
    if lacks_channels(refusal):
        return _CHANNELS_FORMAT
    if method.formats is not None and (_says(refusal, "has no command") or _says(refusal, "has no part '_quotas'")):
        return method.formats.start
    return HOSTED_KIT_FORMAT if _says(refusal, "has no part") else None  # the previous release says so for a datastore


async def wait_for_format(caller: Caller, needed: int, limit: float | None) -> None:
    """Returns once this library format is active. Raises `Refused` if it is not, or cannot be, within `limit` seconds."""
    begun, retries = time.monotonic(), 0
    while (left := remaining(limit, begun)) != 0:
        format = None
        with suppress(ConnectionFailed, RaftTimeout):
            format = (await caller.cluster_status(left)).format

        if format is not None:
            if format.active >= needed:
                return
            if limit is not None and min(format.supported.values(), default=needed) < needed:
                break

        await asyncio.sleep(_BACKOFF.delay(retries, limit=remaining(limit, begun)))
        retries += 1

    raise Refused(
        f"this call needs library format {needed}, which starts once every member is upgraded and connected; start, "
        "upgrade or remove the members that `raftify_cli version show` waits for",
        code=OLDER_RELEASE,
        committed=False,
    ).of_the_library() from None


def _says(refusal: Refused, text: str) -> bool:
    """An unknown command, a wrong path and wrong arguments share one code. Old entries replay with it, so only the text
    can tell them apart."""
    return refusal.code == "raftify.wrong_call" and text in refusal.text
