"""Work that no caller awaits: it outlasts errors, and never ends silently."""

import asyncio
import gc
import logging

import pytest

from raftify_ffi import Closed, NoLeader, PermissionDenied, QuotaExceeded, kit
from raftify_ffi._model.background import spawn
from raftify_ffi._util.cancel_scope import shielded
from raftify_ffi.kit import SharedState
from raftify_ffi.kit._common import retry
from raftify_ffi.testing import RaftClusters


async def raising(error: Exception) -> None:
    raise error


async def test_a_failed_task_is_logged_immediately_unless_its_client_is_closed(caplog) -> None:
    running: set[asyncio.Task[None]] = set()
    tasks = [spawn("the work", raising(error), running) for error in (KeyError("bug"), Closed("closed"))]
    await asyncio.wait(tasks)
    (record,) = caplog.records
    assert (record.levelno, record.exc_info[0]) == (logging.ERROR, KeyError)
    assert record.getMessage().startswith("the work has stopped") and not running


async def test_background_work_retries_until_its_client_is_closed_and_warns_once_per_cause(caplog, monkeypatch) -> None:
    monkeypatch.setattr(retry, "MAX_BACKOFF_S", 0)
    errors = [QuotaExceeded("full"), NoLeader("none"), QuotaExceeded("full"), PermissionDenied("denied"), Closed("end")]
    with pytest.raises(Closed):
        await retry.until_closed("the work", lambda: raising(errors.pop(0)))
    warnings = [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]
    assert warnings == [f"the work failed, so it is retried until it succeeds: {why}" for why in ("full", "denied")]


async def test_a_shielded_task_outlives_its_caller_and_its_handled_error_is_not_logged() -> None:
    work = asyncio.get_running_loop().create_future()
    caller = asyncio.ensure_future(shielded(work))
    await asyncio.sleep(0)
    caller.cancel()
    await asyncio.wait([caller])
    work.set_exception(KeyError())
    with pytest.raises(KeyError):
        await shielded(work)
    await asyncio.sleep(0)
    gc.collect()  # the test fails if the event loop logs an error


async def test_a_member_whose_lease_ends_at_the_quota_warns_and_rejoins(raft_cluster: RaftClusters, caplog) -> None:
    cluster = await raft_cluster(SharedState, nodes=1, state_quota=1_000_000)
    raft, shared = cluster[1].raft, kit.on(cluster[1].raft)
    members = shared.group("web").watch()
    async with shared.group("web", "a", ttl=2):
        await shared.dict("uploads").set("large", bytes(500_000))
        await raft.set_state_quota(100_000)
        with pytest.raises(QuotaExceeded):
            while True:
                await shared.counter("writes").add()
        await raft.at("leases").call(kit.Leases.break_lease, "group/web")
        assert await anext(members) == []
        while "rejoining group/web failed" not in caplog.text:
            await shared.group("web").members()
        await shared.dict("uploads").clear()
        assert await anext(members) == ["a"]
