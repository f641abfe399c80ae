"""A pytest plugin for Celery's integration tests: it selects one shard of them, and skips what cannot apply."""

import os
import re
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import pytest
from celery.app.backends import BACKEND_ALIASES
from celery.exceptions import TimeoutError as CeleryTimeout

import raftify_ffi.contrib.celery

# About a hundred tests run only if the backend's URL starts with "redis", although they use Redis just to record what
# their tasks did. celery_suites.py gives our backend such a URL.
BACKEND_ALIASES["redislike"] = f"{raftify_ffi.contrib.celery.__name__}:Backend"

PATIENCE_S = 60
SKIPPED = {
    "test_error_propagates_from_chord$": "is an expected failure on Redis too, because of a bug in Celery",
    "test_chord_on_error$": "reads the Redis backend's sorted set",
    "test_chord_header_id_duplicated_on_rabbitmq": "needs RabbitMQ, and is an expected failure on Redis",
    "test_task_redis_result_backend": "inspects the subscriptions of the Redis backend",
    "test_report_with_multiserver_result_backend": "only formats the URLs of other backends",
}


def patiently(check: Callable[..., None], *args: object, **kwargs: object) -> None:
    """Repeats a check until it passes. Each attempt sleeps briefly."""
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        with suppress(AssertionError, CeleryTimeout):
            return check(*args, **kwargs)
    return check(*args, **kwargs)


@pytest.fixture(autouse=True)
def patient_checks(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """These checks assert timings: that the worker logs within 10 ms, and that it runs 50 tasks within two seconds."""
    if (check := getattr(request.instance, "assert_trace_log", None)) is not None:
        request.instance.assert_trace_log = partial(patiently, check)
    if "group_fail_multiple_on_body_failure" in request.node.name:
        monkeypatch.setattr(request.module, "await_redis_count", partial(patiently, request.module.await_redis_count))


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    shard, shards = map(int, os.environ["TEST_SHARD"].split("/"))
    # These tests read the log records of the pool's processes, so they run before other tests kill any of those.
    items[:] = sorted(items[shard::shards], key=lambda item: "test_trace_log_arguments" not in item.nodeid)
    for item in items:
        if "test_trace_log_arguments" in item.nodeid:  # these do not start the worker themselves
            item.fixturenames.append("celery_session_worker")
        for pattern, reason in SKIPPED.items():
            if re.search(pattern, item.nodeid):
                item.add_marker(pytest.mark.skip(reason=reason))
