"""The storages under Flask-Limiter and slowapi, concurrency and failures. The tests of limits itself run from
tests/integrations."""

import asyncio
import random
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from types import SimpleNamespace

import pytest
from limits import RateLimitItemPerYear, aio, strategies
from limits.errors import ConfigurationError, StorageError
from limits.storage import storage_from_string

import raftify_ffi.contrib.limits
from raftify_ffi import RaftError
from raftify_ffi.contrib import _outages
from support.client.blocking_clients import no_clients_left, recorded_calls
from support.harness import ProcessCluster, serve
from support.polling import TIMEOUT

pytestmark = [pytest.mark.xdist_group("limits"), pytest.mark.hangs_after(600)]
each_strategy = pytest.mark.parametrize("strategy", sorted(strategies.STRATEGIES))


@pytest.fixture(scope="module", autouse=True)
def _no_clients_left():
    with no_clients_left():
        yield


@pytest.fixture
def url(kit_url):
    return kit_url


def limiter_at(url, strategy, **options):
    known = aio.strategies.STRATEGIES if url.startswith("async+") else strategies.STRATEGIES
    return known[strategy](storage_from_string(url, **options))


def per_decade(amount):
    """Returns a limit whose window does not end during a test."""
    return RateLimitItemPerYear(amount, 10)


@each_strategy
def test_threads_and_tasks_together_get_exactly_the_limit(url, strategy):
    limit, blocking, waiting = per_decade(15), limiter_at(url, strategy), limiter_at(f"async+{url}", strategy)

    async def hit_often():
        return await asyncio.gather(*(waiting.hit(limit, "ann") for _ in range(12)))

    with ThreadPoolExecutor(4) as threads:
        hits = [threads.submit(blocking.hit, limit, "ann") for _ in range(12)]
        assert sum(asyncio.run(hit_often())) + sum(hit.result() for hit in hits) == 15
    assert asyncio.run(waiting.get_window_stats(limit, "ann")).remaining == 0  # on another event loop


@each_strategy
@pytest.mark.parametrize("seed", range(1))
def test_both_storages_agree_with_the_memory_storage(url, strategy, seed):
    model, chance, limit = limiter_at("memory://", strategy), random.Random(seed), per_decade(7)
    ours = [limiter_at(url, strategy), limiter_at(f"async+{url}", strategy)]

    async def compare():
        for _ in range(60):
            who, method = (
                chance.choice(["a", "a\tb", "x" * 20_000, "\udc80"]),
                chance.choice(["hit"] * 6 + ["test", "clear"]),
            )
            options = {} if method == "clear" else {"cost": chance.choice([1, 1, 2, 3, 8])}
            result = getattr(chance.choice(ours), method)(limit, who, **options)
            assert (await result if asyncio.iscoroutine(result) else result) == getattr(model, method)(
                limit, who, **options
            )
            assert ours[0].get_window_stats(limit, who).remaining == model.get_window_stats(limit, who).remaining

    asyncio.run(compare())


@pytest.mark.parametrize("scheme", ["", "async+"])
def test_hits_leave_a_moving_window_on_time_even_if_their_keys_expire_late(url, scheme, monkeypatch):
    limit, blocking, now = per_decade(30), limiter_at(url, "moving-window"), time.time()
    assert all(blocking.hit(limit) for _ in range(20))
    monkeypatch.setattr(raftify_ffi.contrib.limits, "time", SimpleNamespace(time=lambda: now + 2 * limit.get_expiry()))
    assert blocking.hit(limit, cost=25)
    stats = limiter_at(scheme + url, "moving-window").get_window_stats(limit)
    assert (asyncio.run(stats) if scheme else stats) == (now + 2 * limit.get_expiry() + limit.get_expiry(), 5)


@each_strategy
def test_a_window_can_be_longer_than_the_longest_ttl(url, strategy):
    once = RateLimitItemPerYear(1, 100)
    assert limiter_at(url, strategy).hit(once)
    assert limiter_at(url, strategy).hit(RateLimitItemPerYear(10**30))
    assert not asyncio.run(limiter_at(f"async+{url}", strategy).hit(once))


@each_strategy
def test_flask_limiter_shares_a_limit_between_applications(url, strategy):
    from flask import Flask
    from flask_limiter import Limiter

    def application():
        app = Flask(__name__)
        limiter = Limiter(lambda: "ann", app=app, storage_uri=url, strategy=strategy, headers_enabled=True)
        app.route("/")(limiter.limit("3 per 10 years")(lambda: "hello"))
        app.limiter = limiter

        def get():
            with app.test_request_context("/"):
                return app.full_dispatch_request()

        return get

    responses = [get() for get in [application(), application()] * 2]
    seen = [(response.status_code, response.headers["X-RateLimit-Remaining"]) for response in responses]
    assert seen == [(200, "2"), (200, "1"), (200, "0"), (429, "0")]


@each_strategy
async def test_slowapi_limits_an_async_endpoint(url, strategy):
    from slowapi import Limiter
    from slowapi.errors import RateLimitExceeded
    from starlette.requests import Request
    from starlette.responses import Response

    limiter = Limiter(lambda: "ann", storage_uri=url, strategy=strategy, headers_enabled=True)

    @limiter.limit("2 per 10 years")
    async def endpoint(request: Request):
        return Response("hello")

    for remaining in "10":
        response = await endpoint(Request({"type": "http", "path": "/", "method": "GET"}))
        assert response.headers["X-RateLimit-Remaining"] == remaining
    with pytest.raises(RateLimitExceeded):
        await endpoint(Request({"type": "http", "path": "/", "method": "GET"}))


@pytest.mark.deep
def test_hits_survive_a_failover_and_an_outage_raises_storage_error(tmp_path, caplog, monkeypatch, failure):
    limit = per_decade(4)
    with ProcessCluster(tmp_path, serve()) as nodes:
        limiters = [limiter_at(nodes.url(name), name) for name in strategies.STRATEGIES]
        assert all(limiter.hit(limit, cost=3) for limiter in limiters)
        failure.fail_process(nodes.leader().process)
        assert [limiter.hit(limit) for limiter in limiters * 2] == [True] * 3 + [False] * 3
        nodes.kill()
        url = nodes.url(timeout=0.05)
        monkeypatch.setattr(_outages, "_STARTUP_TIMEOUT_S", 0.05)
        for name in strategies.STRATEGIES:
            with pytest.raises(StorageError):
                limiter_at(url, name).hit(limit)
            with pytest.raises(StorageError):
                asyncio.run(limiter_at(f"async+{url}", name).hit(limit))
        with pytest.raises(RaftError):
            limiter_at(url, "fixed-window", wrap_exceptions=False).hit(limit)
        assert storage_from_string(url).check() is False
        assert asyncio.run(storage_from_string(f"async+{url}").check()) is False
        assert "No cluster answers at the URL of the rate limit storage" in caplog.text


def test_a_cluster_without_the_kit_is_a_configuration_error(tmp_path, monkeypatch):
    monkeypatch.setattr(_outages, "_STARTUP_TIMEOUT_S", TIMEOUT)
    with ProcessCluster(tmp_path, serve("--sql"), 1) as cluster:
        for scheme in ("raftify", "async+raftify"):
            with pytest.raises(ConfigurationError, match="cannot use the kit"):
                storage_from_string(f"{scheme}://{cluster[1].addr}")


@pytest.mark.parametrize("scheme", ["raftify", "async+raftify"])
def test_a_wrong_url_is_a_configuration_error(scheme):
    with pytest.raises(ConfigurationError, match="not the address of one node"):
        storage_from_string(f"{scheme}://127.0.0.1")
    with pytest.raises(ConfigurationError, match="add token_file=… to the URL"):
        storage_from_string(f"{scheme}://127.0.0.1:1", token_file="token")


@each_strategy
@pytest.mark.parametrize("scheme", ["", "async+"])
def test_a_hit_is_one_command_even_under_contention(url, strategy, scheme):
    limit, limiter = per_decade(10), limiter_at(scheme + url, strategy)

    async def hit_often():
        hit = limiter.hit if scheme else partial(asyncio.to_thread, limiter.hit)
        return await asyncio.gather(*(hit(limit) for _ in range(16)))

    with recorded_calls() as sent:
        assert sum(asyncio.run(hit_often())) == 10
    assert (len(sent), len(set(sent))) == (16, 1)
