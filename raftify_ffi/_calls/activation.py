"""Asks the cluster whether a class version can be activated, before a node or client proposes that."""

from __future__ import annotations

import time
from contextlib import suppress

import msgspec
from msgspec import msgpack

from .._errors import ApplyError, FormatTooNew, InvalidArgument
from .._ffi.timeouts import DEFAULT, Timeout, remaining, seconds
from .._model.watch import Plain
from .._replicated.api.classes import LIBRARY, Description
from .._replicated.formats import CARRY_OVER_FORMAT
from .caller import Caller
from .routes import call_prefix


async def check_activation(caller: Caller, version: int, timeout: Timeout, default: float) -> Timeout:
    """Raises `ApplyError` if the activation is known to go wrong. Returns the remaining timeout."""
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

    if description is not None and description.obstacle and version == description.version + 1:
        raise ApplyError(
            f"version {description.version} stays active, and nothing was changed: {description.obstacle}",
            committed=False,
        )
    return timeout if timeout is DEFAULT else remaining(limit, begun)
