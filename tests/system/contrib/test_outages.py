"""The circuit breaker, as the cache, the limiter and Celery's `delay` use it."""

import asyncio
import socket
from contextlib import suppress

import pytest
from kombu.exceptions import OperationalError
from limits import RateLimitItemPerYear, aio, strategies
from limits.errors import StorageError
from limits.storage import storage_from_string

import raftify_ffi.contrib.limits  # noqa: F401
from raftify_ffi import NoLeader, RaftTimeout, kit
from raftify_ffi.contrib import _outages
from raftify_ffi.contrib.celery import _session
from raftify_ffi.contrib.django import RaftifyCache
from raftify_ffi.kit._common import breaker
from support.client.blocking_clients import no_clients_left, recorded_calls
from support.harness import ProcessCluster, serve
from support.kit.celery_workers import app_for
from support.polling import eventually, until

pytestmark = pytest.mark.hangs_after(600)
LIMIT = RateLimitItemPerYear(1000)
ERRORS = (ConnectionError, StorageError, OperationalError)
#: A deadline that no test outlasts, so only the breaker can end a call.
FOREVER_S = 100_000


@pytest.fixture(autouse=True)
def _isolated(monkeypatch):
    monkeypatch.setattr(breaker, "_outages", {})
    monkeypatch.setattr(breaker, "_OUTAGE_TTL_S", FOREVER_S)  # the machine may stall
    monkeypatch.setattr(_outages, "_STARTUP_TIMEOUT_S", 0.05)
    monkeypatch.setattr(_session, "_sessions", {})
    with no_clients_left():
        yield
        _session._close_all()


@pytest.fixture
def refusing():
    """An address at which nothing listens."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


def adapters(url, app):
    cache, limiter = RaftifyCache(url, {}), strategies.MovingWindowRateLimiter(storage_from_string(url))
    return [lambda: cache.get("a"), lambda: cache.set("a", 1), lambda: limiter.hit(LIMIT), lambda: app.send_task("run")]


def succeeds(call):
    with suppress(*ERRORS):
        call()
        return True
    return False


@pytest.mark.deep
def test_a_failover_causes_no_error_and_a_stopped_cluster_gets_no_calls_until_it_returns(
    tmp_path, monkeypatch, failure
):
    with ProcessCluster(tmp_path, serve()) as nodes:
        leader = nodes.leader()
        # The only address in the URL will refuse connections, but the other members will not.
        url = f"raftify://{leader.addr}?timeout={FOREVER_S}"
        with app_for(url, broker_connection_timeout=FOREVER_S) as app:
            calls = adapters(url, app)
            assert all(map(succeeds, calls))
            failure.fail_process(leader.process)
            assert all(map(succeeds, calls))

            nodes.kill()
            with pytest.raises(ConnectionError, match="every node refuses connections"):
                calls[0]()
            with recorded_calls() as sent:
                assert not any(map(succeeds, calls))
                monkeypatch.setattr("kombu.utils.functional.sleep", lambda _: pytest.fail("kombu has slept"))
                with app_for(url.replace("?", "/other?"), task_publish_retry=False) as other:
                    assert not succeeds(lambda: other.send_task("run"))
            assert sent == []

            nodes.start()
            eventually("the breaker closes", lambda: succeeds(calls[0]))
            assert all(map(succeeds, calls))


async def test_a_timeout_stops_only_the_calls_that_would_wait_no_longer():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        async with kit.connect(f"127.0.0.1:{silent.getsockname()[1]}", fail_fast=True) as shared:
            impatient = shared.within(0.2).dict("d")

            async def is_rejected():
                with pytest.raises(RaftTimeout) as raised:
                    await impatient.increment("a")
                return "calls fail immediately" in str(raised.value)

            while not await is_rejected():  # after a stall, the probe may have begun too late to count
                pass
            with recorded_calls() as sent:
                with pytest.raises(NoLeader, match="a call has just failed") as raised:
                    await impatient.increment("a")
                assert (raised.value.committed, raised.value.retryable, sent) == (False, True, [])
                patient = asyncio.ensure_future(shared.within(FOREVER_S).dict("d").size())
                await until(lambda: sent == ["key_count"])
            assert patient.cancel()
            await asyncio.wait([patient])


async def test_calls_in_flight_end_when_every_node_refuses_connections(refusing):
    async with kit.connect(f"raftify://{refusing}?timeout={FOREVER_S}", fail_fast=True) as shared:
        values = shared.dict("d")
        calls = values.get("a"), values.increment("a"), values.set("a", 1), values.set("b", 1), values.set("c", 1)
        errors = await asyncio.gather(*calls, return_exceptions=True)
        assert all(isinstance(error, RaftTimeout) for error in errors)
        assert [error.committed for error in errors[:2]] == [False, None]


def test_a_connection_that_never_reached_the_cluster_does_not_stop_others(refusing):
    url = f"raftify://{refusing}?timeout={FOREVER_S}"
    with kit.connect_blocking(url, fail_fast=True) as first, kit.connect_blocking(url, fail_fast=True) as second:
        for shared in (first, second):
            with recorded_calls() as sent, pytest.raises(RaftTimeout):
                shared.dict("d").size()
            assert sent == ["key_count"]


def test_the_async_storage_fails_fast_too(refusing):
    storage = storage_from_string(f"async+raftify://{refusing}?timeout={FOREVER_S}")
    with pytest.raises(StorageError):
        asyncio.run(aio.strategies.FixedWindowRateLimiter(storage).hit(LIMIT))


def test_each_adapter_can_keep_waiting(refusing):
    url = f"raftify://{refusing}?timeout=0.1"
    cache = RaftifyCache(url, {"OPTIONS": {"FAIL_FAST": False}})
    limiter = strategies.FixedWindowRateLimiter(storage_from_string(url, fail_fast=False))
    with app_for(url, broker_transport_options={"fail_fast": False}, broker_connection_timeout=0.1) as app:
        for call in [lambda: cache.get("a"), lambda: limiter.hit(LIMIT), lambda: app.send_task("run")] * 2:
            with recorded_calls() as sent:
                assert not succeeds(call)
            assert sent


def test_a_running_task_keeps_waiting(refusing):
    with app_for(f"raftify://{refusing}", broker_connection_timeout=0.1) as app:

        @app.task(shared=False)
        def send_twice():
            with recorded_calls() as sent:
                assert not any(succeeds(lambda: app.send_task("run")) for _ in range(2))
            return sent

        assert len(send_twice()) >= 2
