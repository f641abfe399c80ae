"""The cache and sessions under real servers and failures. Django's own tests for them run from tests/integrations."""

import asyncio
import http.client
import math
import os
import socket
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest
from django.conf import settings
from django.contrib.sessions.backends import cache as cache_sessions
from django.contrib.sessions.backends.base import UpdateError
from django.core.checks import run_checks
from django.core.exceptions import ImproperlyConfigured
from django.test import override_settings
from django.test.utils import setup_test_environment, teardown_test_environment

from raftify_ffi import QuotaExceeded, RaftError, kit
from raftify_ffi.contrib.django import LockError, LockNotOwnedError, RaftifyCache, _test_cluster
from raftify_ffi.contrib.django._patterns import Pattern
from raftify_ffi.contrib.django.sessions import SessionStore
from support.client.blocking_clients import no_clients_left, recorded_calls
from support.harness import ProcessCluster, serve
from support.locations import PROGRAMS
from support.polling import TIMEOUT, eventually
from support.running.processes import Process, free_ports, run_command

pytestmark = [pytest.mark.xdist_group("django"), pytest.mark.hangs_after(600)]
VIEWS = ("sync", "async", "blocking")


@pytest.fixture(scope="module", autouse=True)
def _no_clients_left():
    with no_clients_left():
        yield


@pytest.fixture
def url(kit_url):
    return kit_url


def environment(url, **more):
    return {**os.environ, "PYTHONPATH": os.pathsep.join([*sys.path, str(PROGRAMS)]), "CACHE_URL": url, **more}


@contextmanager
def site(server, url, directory):
    """Runs the site, and yields its port."""
    (port,) = free_ports(1)
    if server == "gunicorn":
        command = ["django_site:wsgi", "--preload", "--workers=2", "--timeout=0", f"--bind=127.0.0.1:{port}"]
        ready, more = "Booting worker", {"PRELOAD": "1", "HOME": str(directory), "XDG_RUNTIME_DIR": str(directory)}
    else:
        command, ready, more = ["django_site:asgi", f"--port={port}", "--lifespan=off"], "Uvicorn running", {}
    with Process([sys.executable, "-m", server, *command], directory, environment(url, **more)) as process:
        try:
            process.wait_for_line(ready)
            yield port
        finally:
            process.kill_group()


class Browser:
    def __init__(self, port):
        self.port, self.cookie = port, ""

    def get(self, view):
        """Returns the numbers of this browser's visits and of all hits, or the status of an error."""
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT)) as connection:
            connection.request("GET", f"/{view}", headers={"Cookie": self.cookie})
            response = connection.getresponse()
            self.cookie = response.getheader("Set-Cookie", self.cookie).partition(";")[0]
            return tuple(map(int, response.read().split())) if response.status == 200 else response.status


@pytest.mark.deep
def test_forked_workers_share_sessions_and_counters_through_a_failover(tmp_path, failure):
    with ProcessCluster(tmp_path, serve()) as nodes, site("gunicorn", nodes.url(), tmp_path) as port:
        browsers = [Browser(port) for _ in range(4)]
        with ThreadPoolExecutor(4) as threads:
            seen = list(threads.map(lambda browser: [browser.get(view) for view in VIEWS], browsers))
        assert [[visits for visits, _ in one] for one in seen] == [[1, 2, 3]] * 4
        assert sorted(hits for one in seen for _, hits in one) == list(range(1, 13))
        failure.fail_process(nodes.leader().process)
        assert [browser.get("sync") for browser in browsers] == [(4, hits) for hits in range(13, 17)]
        # A request that saves its session does not undo a concurrent logout.
        assert [browsers[0].get("logout"), browsers[0].get("sync")] == [400, (1, 17)]


def test_an_outage_fails_requests_but_logs_nobody_out(tmp_path):
    with ProcessCluster(tmp_path, serve(), 1) as nodes, site("uvicorn", nodes.url(timeout=1), tmp_path) as port:

        def visit(view):
            """Retries, because the deadline is short, and the circuit breaker closes only when its probe is answered."""
            results = []
            eventually("a request succeeds", lambda: results.append(browser.get(view)) or results[-1] != 500)
            return results[-1][0]

        RaftifyCache(nodes.url(), {}).set("hits", 0, None)
        browser = Browser(port)
        before = [visit(view) for view in VIEWS][-1]
        cookie = browser.cookie
        nodes[1].kill()
        assert [browser.get("sync"), browser.get("async")] == [500, 500]
        nodes.start()
        assert visit("async") > before >= 3
        assert browser.cookie == cookie


async def test_concurrent_increments_are_atomic_and_keep_the_timeout(url):
    cache = RaftifyCache(url, {"TIMEOUT": 5000})
    assert sum(await asyncio.gather(*(asyncio.to_thread(cache.add, "n", 0, 100_000) for _ in range(5)))) == 1
    assert sorted(await asyncio.gather(*(cache.aincr("n") for _ in range(10)))) == list(range(1, 11))
    async with kit.connect(url) as shared:
        assert 5000 < await shared.dict("django.cache").ttl(":1:n") < math.inf


async def test_values_keep_their_types(url):
    cache = RaftifyCache(url, {})
    values = {"none": None, "true": True, "huge": 1 << 70, "least": -(1 << 63), "bytes": b"1", "float": 1.0}
    assert await cache.aset_many(values, 10**12) == []
    assert repr(await cache.aget_many([*values, "absent"])) == repr(values)
    with pytest.raises(TypeError, match="not a 64-bit integer"):
        await cache.adecr("true")
    await cache.adelete_many(values)
    await cache.adelete_many([])
    assert await cache.aget_many(values) == {}


@pytest.mark.parametrize("location", ["", "redis://127.0.0.1:1", ["raftify://127.0.0.1:1"]], ids=str)
def test_a_wrong_location_is_improperly_configured(location):
    with pytest.raises(ImproperlyConfigured, match="raftify://HOST:PORT"):
        RaftifyCache(location, {})


def test_a_token_in_the_options_is_not_silently_ignored():
    with pytest.raises(ImproperlyConfigured, match="cannot have 'TOKEN'; set the variable RAFTIFY_ACCESS_TOKEN"):
        RaftifyCache("raftify://127.0.0.1:1", {"OPTIONS": {"TOKEN": "x"}})


async def test_a_location_where_nothing_answers_is_logged_and_calls_raise_connection_error(caplog):
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        addr = f"127.0.0.1:{reserved.getsockname()[1]}"
        cache = RaftifyCache(f"raftify://{addr}?timeout=20ms", {})
        assert "No cluster answers at the LOCATION of a RaftifyCache" in caplog.text
        assert addr in caplog.text
        calls = {"set": ["a", 1], "add": ["a", 1], "set_many": [{"a": 1}], "clear": []}
        calls |= {name: ["a"] for name in ("get", "get_many", "has_key", "touch", "incr", "delete", "delete_many")}
        for name, arguments in calls.items():
            with pytest.raises(ConnectionError) as raised:
                await getattr(cache, f"a{name}")(*arguments)
            assert isinstance(raised.value, RaftError)
            assert raised.value.committed is raised.value.__cause__.committed


def test_a_missing_certificate_is_improperly_configured(url, tmp_path):
    files = "".join(f"&tls_{name}={tmp_path / name}" for name in ("cert", "key", "ca"))
    with pytest.raises(ImproperlyConfigured, match=r"cannot use the kit at the LOCATION.*cannot be read"):
        RaftifyCache(url + files, {})


@pytest.mark.prints_traceback("ImproperlyConfigured")
def test_a_wrong_location_stops_the_site_at_startup(tmp_path):
    done = run_command([sys.executable, "-m", "django_site"], tmp_path, environment("raftify://127.0.0.1"), TIMEOUT)
    assert "ImproperlyConfigured: the LOCATION of a RaftifyCache is invalid" in done.stderr


@pytest.fixture
def sessions(monkeypatch):
    """Returns a function that points Django's session engines at a cache."""
    if not settings.configured:
        settings.configure(SECRET_KEY="for tests")
    return lambda cache: monkeypatch.setattr(cache_sessions, "caches", {"default": cache})


def test_an_outage_can_count_as_a_miss_but_never_for_sessions_and_locks(sessions):
    class OwnPrefix(SessionStore):
        cache_key_prefix = "mine."

    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        url = f"raftify://127.0.0.1:{reserved.getsockname()[1]}"
        sessions(cache := RaftifyCache(url, {"OPTIONS": {"IGNORE_EXCEPTIONS": True}}))
        assert (cache.get("a", 5), cache.get_or_set("a", 6), cache.get_many(["a"])) == (5, 6, {})
        assert (cache.set("a", 1), cache.delete_many(["a"]), cache.clear()) == (None, None, None)
        assert (cache.set_many({"a": 1}), cache.ttl("a"), cache.delete_pattern("a?")) == (["a"], 0, 0)
        assert [call("a") for call in (cache.has_key, cache.touch, cache.delete, cache.persist)] == [False] * 4
        assert cache.add("a", 1) is cache.add("a", 1, 0) is False
        with pytest.raises(ValueError, match="not found"):
            cache.incr("a")
        calls = [cache.lock("a").acquire, OwnPrefix("k" * 32).load, OwnPrefix("k" * 32).delete, OwnPrefix().create]
        for call in [*calls, cache_sessions.SessionStore("k" * 32).delete, cache_sessions.SessionStore().create]:
            with pytest.raises(ConnectionError):
                call()
        assert cache.get("a") is None


def test_parallel_saves_of_a_session_are_not_retried_and_undo_no_logout(url, sessions):
    sessions(RaftifyCache(url, {}))
    (first := SessionStore()).create()
    stores = [SessionStore(first.session_key) for _ in range(16)]
    for number, store in enumerate(stores):
        store["number"] = number
    with recorded_calls() as sent, ThreadPoolExecutor(16) as threads:
        list(threads.map(SessionStore.save, stores))
    assert sent == ["replace_key"] * 16
    assert SessionStore(first.session_key)["number"] in range(16)
    first.delete()
    with pytest.raises(UpdateError):
        stores[0].save()
    assert not first.exists(first.session_key)


def test_an_alias_with_a_maximum_size_evicts_neither_locks_nor_other_aliases(url):
    evicting, plain = RaftifyCache(url, {"OPTIONS": {"MAX_SIZE": "5kB"}}), RaftifyCache(url, {})
    plain.set("session", 1)
    assert (lock := evicting.lock("lock")).acquire()
    for number in range(10):
        evicting.set(f"page{number}", bytes(1000))
    assert list(evicting.get_many([f"page{number}" for number in range(10)])) == ["page6", "page7", "page8", "page9"]
    evicting.clear()
    assert (plain.get("session"), lock.owned(), evicting.get("page9")) == (1, True, None)
    assert (evicting.delete("lock"), lock.locked()) == (True, False)


def test_a_full_quota_is_no_outage_and_an_evicting_alias_drops_the_value(kit_node):
    url = kit_node.url(prefix := uuid.uuid4().hex)
    evicting = RaftifyCache(url, {"OPTIONS": {"MAX_SIZE": "1MB"}})
    plain = RaftifyCache(url, {"OPTIONS": {"IGNORE_EXCEPTIONS": True}})
    evicting.set("page", "old")
    plain.set("session", bytes(5000))
    with kit.connect_blocking(url) as shared:
        shared.set_prefix_quota(prefix, 5000)
    with pytest.raises(QuotaExceeded) as caught:
        plain.set("other", 1)
    assert not isinstance(caught.value, ConnectionError)
    evicting.set("page", "a longer one")
    assert (evicting.get("page"), evicting.add("a", 1), evicting.set_many({"b": 1})) == (None, False, ["b"])


@pytest.mark.parametrize(
    ("engine", "others", "problem"),
    [
        ("raftify_ffi.contrib.django.sessions", {}, "it is the SESSION_CACHE_ALIAS"),
        ("django.contrib.sessions.backends.cache", {}, "it is the SESSION_CACHE_ALIAS"),
        (__name__, {}, "it is the SESSION_CACHE_ALIAS"),  # an engine of the site's own
        ("django.contrib.sessions.backends.cached_db", {}, None),
        ("django.contrib.sessions.backends.db", {"OPTIONS": {"MAX_SIZE": "2MB"}}, "its own KEY_PREFIX"),
        ("django.contrib.sessions.backends.db", {"OPTIONS": {"MAX_SIZE": "2MB"}, "KEY_PREFIX": "other"}, None),
        ("django.contrib.sessions.backends.db", {"OPTIONS": {"MAX_SIZE": "lots"}}, "positive number of bytes"),
    ],
)
def test_the_system_check_rejects_evicted_sessions_and_conflicting_sizes(url, sessions, engine, others, problem):
    alias = {"BACKEND": "raftify_ffi.contrib.django.RaftifyCache", "LOCATION": url, "OPTIONS": {"MAX_SIZE": "1MB"}}
    with override_settings(CACHES={"default": alias, "other": alias | others}, SESSION_ENGINE=engine):
        if problem is None:
            assert run_checks(tags=["caches"]) == []
        else:
            with pytest.raises(ImproperlyConfigured, match=problem):
                run_checks(tags=["caches"])


def test_in_tests_only_the_sites_own_clusters_are_replaced(kit_node, url, sessions, monkeypatch):
    def site(name, **params):
        return RaftifyCache(f"raftify://{real}/{name}?timeout={TIMEOUT}", params)

    real, early = f"127.0.0.1:{free_ports(1)[0]}", RaftifyCache(url, {})
    early.set("a", "real")
    monkeypatch.setattr(_test_cluster, "_temporary_node", lambda: (kit_node[1].addr, {}))
    monkeypatch.setattr(settings, "CACHES", {"default": {"LOCATION": f"raftify://{real}"}})
    setup_test_environment()
    try:
        with override_settings(CACHES={}):
            site("one").set("a", 1)
            assert [site("one").get("a"), site("two").get("a")] == [1, None]
            assert site("one", TEST={"LOCATION": url}).get("a") == RaftifyCache(url, {}).get("a") == "real"
        monkeypatch.setattr(settings, "CACHES", {"default": {"LOCATION": url}})
        monkeypatch.setattr("django.test.runner._worker_id", 2)
        assert (early.get("a"), site("one", TEST={"LOCATION": url}).get("a")) == (None, "real")
    finally:
        teardown_test_environment()
    assert early.get("a") == "real"


def test_ttl_and_persist_have_the_results_of_django_redis(url):
    cache = RaftifyCache(url, {})
    cache.set("a", 1, 5000, version=2)
    assert type(left := cache.ttl("a", version=2)) is int and 4000 < left <= 5000
    assert (cache.ttl("a"), cache.persist("a")) == (0, False)
    assert [cache.persist("a", version=2), cache.persist("a", version=2)] == [True, False]
    assert (cache.ttl("a", version=2), cache.get("a", version=2)) == (None, 1)


def test_delete_pattern_keeps_other_versions_and_prefixes(url):
    cache, other = RaftifyCache(url, {"KEY_PREFIX": "[a]*"}), RaftifyCache(url, {"KEY_PREFIX": "a"})
    keys = dict.fromkeys(["a1", "a2", "a3", "a33", "b1", "b2"], 1)
    for one, version in ((cache, 1), (cache, 2), (other, 1)):
        one.set_many(keys, version=version)
    assert [cache.delete_pattern(pattern, itersize=2) for pattern in ("a[12]", "*3", "b", "b*")] == [2, 2, 0, 2]
    assert (cache.get_many(keys), cache.get_many(keys, version=2), other.get_many(keys)) == ({}, keys, keys)
    assert (cache.delete_pattern("?1", version=2), cache.delete_pattern("*", prefix="a")) == (2, 6)


@pytest.mark.parametrize(
    ("pattern", "matching", "others"),
    [
        ("a*b*b", ["abb", "a\nbxbb"], ["ab", "abbx"]),
        ("a?.", ["ax."], ["a.", "axx"]),
        ("[^a-c]", ["d", "^"], ["b", ""]),
        ("[c-a!]", ["b", "!"], ["-", "d"]),
        (r"\*[\]^]*", ["*]", "*^x"], ["x]", "*\\"]),
        ("a[]", [], ["a", "a[]"]),
        ("[ab", ["a"], ["[ab"]),
        ("a\\", ["a\\"], ["a"]),
        ("*a" * 30 + "b", ["a" * 30 + "b"], ["a" * 200]),
    ],
)
def test_patterns_follow_the_rules_of_redis(pattern, matching, others):
    keys = Pattern(pattern)
    assert [key for key in matching + others if keys.matches(key) and key.startswith(keys.prefix)] == matching


def test_a_lock_admits_one_thread_at_a_time(url):
    cache = RaftifyCache(url, {})
    lock = cache.lock("lock", sleep=0.01)

    def add(_):
        with lock:
            cache.set("n", cache.get("n", 0) + 1)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(add, range(12)))
    assert (cache.get("n"), cache.has_key("lock")) == (12, False)


def test_a_lock_has_the_results_and_errors_of_redis_py(url):
    cache = RaftifyCache(url, {})
    first, second = cache.lock("a", timeout=5000), cache.lock("a", blocking_timeout=0.01, thread_local=False)
    assert (first.acquire(token="mine"), second.acquire(), second.acquire(blocking=False)) == (True, False, False)
    assert (first.owned(), second.owned(), second.locked(), cache.get("a")) == (True, False, True, b"mine")
    assert first.extend(5000) and 9000 < cache.ttl("a") <= 10_000
    assert first.reacquire() and 4000 < cache.ttl("a") <= 5000
    for call, text in ((second.__enter__, "is taken"), (second.release, "not held")):
        with pytest.raises(LockError, match=text):
            call()

    assert first.extend(0.01, replace_ttl=True) and second.acquire(blocking_timeout=TIMEOUT)
    for call in (first.reacquire, first.release):
        with pytest.raises(LockNotOwnedError):
            call()
    with pytest.raises(LockError, match="no timeout"):
        second.extend(1)
    assert (second.owned(), cache.ttl("a")) == (True, None)
    with ThreadPoolExecutor(1) as thread:
        thread.submit(second.release).result()
    assert first.acquire(token="mine")
    second.do_release("mine")
    assert not first.locked()
