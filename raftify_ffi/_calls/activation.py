"""Asks the cluster whether a class version can be activated, before a node or client proposes that, and explains a failure."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

import msgspec
from msgspec import msgpack

from .._classes.definition.description import Description
from .._classes.definition.interface import LIBRARY
from .._errors import ApplyError, FormatTooNew, InvalidArgument, MembershipError
from .._ffi.timeouts import DEFAULT, Timeout, remaining, seconds
from .._formats import CARRY_OVER_FORMAT
from .._model.status import LibraryFormat
from .._model.watch import Plain
from .caller import Caller
from .routes import call_prefix
lazy from .rehearsal_calls import rehearse

_POLL_INTERVAL_S: Final = 0.05


async def check_activation(caller: Caller, version: int, timeout: Timeout, default: float, *, force: bool) -> Timeout:
    """Raises `ApplyError` if the activation is known to go wrong. Returns the remaining timeout, of which a rehearsal
    takes nothing. `force` skips that rehearsal.
    """
    begun = time.monotonic()
    limit = seconds(timeout, default)
    status = await caller.cluster_status(limit)

    # Only a class on a release with this format makes the check. A byte-level store must not get the query.
    description = None
    if status.format is not None and max(status.format.supported.values(), default=1) >= CARRY_OVER_FORMAT:
        question = Plain(call_prefix(LIBRARY, 1, "interface", None) + msgpack.encode({}))
        # The store is not a class, has no state yet, or lacks the active version.
        with suppress(ApplyError, FormatTooNew, InvalidArgument, msgspec.DecodeError):
            description = msgpack.decode(await caller.answer(question, remaining(limit, begun)), type=Description)

    if description is not None and version == description.version + 1:
        obstacle = description.obstacle or await _wait_for_zones(caller, description, status.format, limit, begun)
        if description.is_rehearsed and not (obstacle or force):
            rehearsal_begun = time.monotonic()
            outcome = await rehearse(caller, version, None, limit)
            if outcome.is_about_members:
                raise MembershipError(outcome.obstacle, committed=False)
            obstacle = outcome.obstacle
            begun += time.monotonic() - rehearsal_begun
        if obstacle:
            raise ApplyError(
                f"version {description.version} stays active, and nothing was changed: {obstacle}", committed=False
            )
    return timeout if timeout is DEFAULT else remaining(limit, begun)


@contextmanager
def advice_for_failed_upgrade(version: int) -> Iterator[None]:
    """The advice cannot be part of the activation's outcome, whose text must be the same in every release."""
    try:
        yield
    except ApplyError as error:
        advice = (
            "The previous version keeps serving. Restart every member with a fixed upgrade, or repair the data, and "
            f"then activate version {version} again"
        )
        error.args = (f"{error.message.removesuffix('.')}. {advice}",)
        raise


async def _wait_for_zones(
    caller: Caller, description: Description, format: LibraryFormat | None, limit: float | None, begun: float
) -> str:
    """Waits for the library format in which a migration keeps time zones. Returns why it cannot be activated, or `""`."""
    needed = description.zone_format
    while format is not None and format.active < needed:
        older = sorted(member for member, supported in format.supported.items() if supported < needed)
        if older and description.replaces_times:
            return (
                f"version {description.version + 1} may move times into a table, which keeps their named zones only "
                f"from library format {needed} on; upgrade raftify_ffi on node {', '.join(map(str, older))} first"
            )
        if older or format.waiting_for or remaining(limit, begun) == 0:
            break  # the leader reports a member that is down, or lacks the version

        await asyncio.sleep(_POLL_INTERVAL_S)
        format = (await caller.cluster_status(remaining(limit, begun))).format
    return ""
