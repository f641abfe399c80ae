"""Erases deleted data, for nodes and clients alike: first from the state, and then from the files (S58, erasure)."""

import time
from collections.abc import Callable

from msgspec import msgpack

from .._classes.definition.erasure_plan import ERASURE_QUERY, ErasurePlan
from .._classes.definition.interface import LIBRARY
from .._errors import MembershipError, Refused
from .._ffi.durations import Duration
from .._ffi.timeouts import DEFAULT, Timeout, remaining, seconds
from .._formats import HISTORY_ERASURE_FORMAT
from .._model.erasure import ErasureResult, ErasureStatus
from .._model.watch import Plain
from .._model.wrong_cluster import is_from_sql_cluster
from .caller import Caller
from .integrity import Poll, Start, erase_files
from .routes import call_prefix


async def erase(
    caller: Caller,
    start: Start,
    poll: Poll,
    on_progress: Callable[[ErasureStatus], object] | None,
    timeout: Duration | None,
) -> ErasureResult:
    limit, begun = seconds(timeout, None), time.monotonic()

    def time_left() -> Timeout:
        return DEFAULT if limit is None else remaining(limit, begun)

    plan = await _plan(caller, time_left)
    for call in plan.calls:
        await caller.propose(call, time_left())

    status = await erase_files(start, poll, on_progress, remaining(limit, begun))
    return ErasureResult(
        status.index,
        status.absent,
        tuple(plan.retired),
        status.saved_states,
        status.has_store_files,
        plan.unfinished_jobs,
        plan.dead_letters,
    )


async def _plan(caller: Caller, time_left: Callable[[], Timeout]) -> ErasurePlan:
    # A byte-level store supports no format, and must not get the query. If every member runs an older release, the
    # leader rejects the erasure itself.
    format = (await caller.member_status(time_left())).format
    if format is None or max(format.supported.values(), default=1) < HISTORY_ERASURE_FORMAT:
        return ErasurePlan()

    question = Plain(call_prefix(LIBRARY, 1, ERASURE_QUERY, None) + msgpack.encode({}))
    try:
        return msgpack.decode(await caller.answer(question, time_left()), type=ErasurePlan)
    except Refused as refusal:
        if refusal.code == "raftify.no_state" or is_from_sql_cluster(refusal):
            return ErasurePlan()
        if refusal.code == "raftify.wrong_call":
            text = "cannot erase: the raftify release on a member does not support it; upgrade first"
            raise MembershipError(text, committed=False) from None
        if refusal.code == "raftify.old_format":
            raise MembershipError(refusal.message, committed=False) from None
        raise
