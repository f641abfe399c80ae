"""A job gets a longer lease while a renewal with its old length is still in flight."""

import asyncio

import pytest

from raftify_ffi.kit import Queues
from raftify_ffi.kit._common import heartbeats
from raftify_ffi.kit._queues import jobs as jobs_module
from raftify_ffi.kit._queues.job_store import job_alarm
from support.kit.outcomes import cluster as cluster
from support.kit.outcomes import shared as shared
from support.polling import TIMEOUT, until

SHORT, LONG = 3600.0, 36000.0


def lease_left(state, job):
    alarms, name = state.queues.alarms, job_alarm(job.queue, job.number)
    return alarms.fresh[name][1] if name in alarms.fresh else alarms.times[name] - alarms.passed


class DelayedRenewals:
    """Holds back the renewals with the short lease until `released` is set."""

    def __init__(self, monkeypatch, caller, passes_copies):
        self.held, self.long_answers = [], 0
        self.released = asyncio.Event()
        self._call, self._passes_copies = type(caller).call, passes_copies
        monkeypatch.setattr(type(caller), "call", lambda *arguments, **options: self._send(*arguments, **options))
        if passes_copies:
            monkeypatch.setattr(heartbeats, "_COPY_DELAY_FRACTION", 0)

    async def _send(self, caller, method, arguments, *rest, **options):
        leases = []
        if method.is_heartbeat:
            leases = [arguments[-1]] if method is Queues.renew else [lease for _, lease in arguments[-1]]
        if SHORT in leases and (options.get("in_session", True) or not self._passes_copies):
            self.held.append(asyncio.current_task())
            await self.released.wait()

        answer = await self._call(caller, method, arguments, *rest, **options)
        self.long_answers += LONG in leases
        return answer


@pytest.mark.parametrize("copy_is_answered", [False, True])
@pytest.mark.parametrize("renewer", ["caller", "timer"])
@pytest.mark.parametrize("count", [1, 3])
async def test_a_late_renewal_does_not_shorten_the_lease_again(
    cluster, shared, monkeypatch, count, renewer, copy_is_answered
):
    mail = shared.within(TIMEOUT).queue("mail")
    await asyncio.gather(*map(mail.put, range(count)))
    jobs = await mail.take_many(count, lease=SHORT)
    delayed = DelayedRenewals(monkeypatch, jobs[0]._calls.part.caller, copy_is_answered)

    earlier = [asyncio.create_task(job.renew()) for job in jobs if renewer == "caller"]
    for job in jobs if renewer == "timer" else ():
        job._renew_soon()
    await until(lambda: delayed.held)
    if copy_is_answered:
        await asyncio.gather(*earlier, *(task for job in jobs for task in job._renewing))

    async def extend():
        return [await job.renew(LONG) for job in jobs]

    extending = asyncio.create_task(extend())
    await until(lambda: delayed.long_answers)
    assert all(job._renewal.left <= SHORT for job in jobs)
    delayed.released.set()
    assert all(await extending) and all(await asyncio.gather(*earlier))
    await asyncio.gather(*delayed.held)

    assert min(await cluster.read(lambda state: [lease_left(state, job) for job in jobs])) > SHORT
    assert all(job._renewal.left > SHORT for job in jobs)


async def extension_that_waits(shared, monkeypatch, deadline):
    """Returns a job, the task that extends its lease, and the earlier renewal that this waits for."""
    await shared.within(TIMEOUT).queue("mail").put(1)
    job = await shared.within(TIMEOUT).queue("mail").take(lease=SHORT)
    delayed = DelayedRenewals(monkeypatch, job._calls.part.caller, passes_copies=False)
    job._renew_soon()
    await until(lambda: delayed.held)

    if deadline is not None:  # only the wait sees it, so that no command times out on a slow machine
        monkeypatch.setattr(jobs_module, "remaining", lambda limit, begun: deadline)
    extending = asyncio.create_task(job.renew(LONG))
    await until(lambda: delayed.long_answers)
    return job, extending, delayed


@pytest.mark.parametrize("outcome", ["done", "fail", "release"])
async def test_an_extension_succeeds_if_the_worker_ends_the_job_meanwhile(shared, monkeypatch, outcome):
    job, extending, delayed = await extension_that_waits(shared, monkeypatch, None)
    await getattr(job, outcome)()
    delayed.released.set()
    assert await extending


@pytest.mark.parametrize("ends_by", ["deadline", "cancellation"])
async def test_an_extension_is_completed_after_its_caller_has_stopped_waiting(cluster, shared, monkeypatch, ends_by):
    job, extending, delayed = await extension_that_waits(shared, monkeypatch, 0 if ends_by == "deadline" else None)
    if ends_by == "deadline":
        assert await asyncio.wait_for(extending, TIMEOUT)
    else:
        await until(lambda: len(job._renewing) == 2)
        extending.cancel()
    assert job._renewal.left <= SHORT

    delayed.released.set()
    await until(lambda: job._renewal.left > SHORT)
    assert await cluster.read(lambda state: lease_left(state, job)) > SHORT
