"""The errors for calls that a cluster does not support until all its members are upgraded."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Final, TypeVar

from ..._errors import Refused

T = TypeVar("T")

OLDER_RELEASE: Final = "raftify.older_release"


def is_older_release(error: Refused) -> bool:
    """Returns whether a call was rejected because the node's release or the cluster's library format lacks it."""
    lacks = ("has no command", "has no query", "has no part '_channels'")
    return error.code == "raftify.wrong_call" and any(text in error.text for text in lacks)


async def after_upgrade(feature: str, call: Awaitable[T]) -> T:
    """Awaits a call that earlier releases lack. Raises `Refused` with the code `OLDER_RELEASE` if it is unknown."""
    try:
        return await call
    except Refused as error:
        if not is_older_release(error):
            raise
        hint = '; if it runs your own class, add a field of type kit.Channels and pass channels="…" to kit.on'
        raise Refused(
            f"{feature} is not available while a member of the cluster runs an older release of raftify_ffi; upgrade "
            "all members, and check the library format with `raftify_cli version show`"
            + (hint if "has no part" in error.text else ""),
            code=OLDER_RELEASE,
        ).of_the_library() from None
