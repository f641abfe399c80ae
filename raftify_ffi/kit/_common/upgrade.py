"""The errors for calls that a cluster does not support until all its members are upgraded."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Final, TypeVar

from ..._errors import Refused

T = TypeVar("T")

OLDER_RELEASE: Final = "raftify.older_release"


async def after_upgrade(feature: str, call: Awaitable[T]) -> T:
    """Awaits a call that earlier releases lack. Raises `Refused` with the code `OLDER_RELEASE` if it is unknown."""
    try:
        return await call
    except Refused as error:
        if error.code != "raftify.wrong_call" or " has no " not in error.text:
            raise
        raise Refused(
            f"{feature} is not available while a member of the cluster runs an older release of raftify_ffi; upgrade "
            "all members, and check the library format with `raftify_cli version show`",
            code=OLDER_RELEASE,
        ).of_the_library() from None
