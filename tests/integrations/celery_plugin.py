"""A pytest plugin for Celery's integration tests: it selects one shard of them, and skips what cannot apply."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import pytest
from celery.app.backends import BACKEND_ALIASES

import raftify_ffi.contrib.celery

# About a hundred tests run only if the backend's URL starts with "redis", although they use Redis just to record what
# their tasks did. celery_suites.py gives our backend such a URL.
BACKEND_ALIASES["redislike"] = f"{raftify_ffi.contrib.celery.__name__}:Backend"

LOG_TIMEOUT_S = 60
SKIPPED = {
    "test_error_propagates_from_chord$": "is an expected failure on Redis too, because of a bug in Celery",
    "test_chord_on_error$": "reads the Redis backend's sorted set",
    "test_chord_header_id_duplicated_on_rabbitmq": "needs RabbitMQ, and is an expected failure on Redis",
    "test_task_redis_result_backend": "inspects the subscriptions of the Redis backend",
    "test_report_with_multiserver_result_backend": "only formats the URLs of other backends",
}


def wait_for_the_worker_to_log(check: Callable[..., None], *arguments: object) -> None:
    """A worker logs a task after it has stored the result, and Celery's check allows only 10 ms for that."""
    deadline = time.monotonic() + LOG_TIMEOUT_S
    while time.monotonic() < deadline:
        with suppress(AssertionError):
            return check(*arguments)
    return check(*arguments)


@pytest.fixture(autouse=True)
def patient_log_checks(request: pytest.FixtureRequest) -> None:
    if (check := getattr(request.instance, "assert_trace_log", None)) is not None:
        request.instance.assert_trace_log = partial(wait_for_the_worker_to_log, check)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    shard, shards = map(int, os.environ["TEST_SHARD"].split("/"))
    items[:] = items[shard::shards]
    for item in items:
        if "test_trace_log_arguments" in item.nodeid:  # these rely on an earlier test to start the worker
            item.fixturenames.append("celery_session_worker")
        for pattern, reason in SKIPPED.items():
            if re.search(pattern, item.nodeid):
                item.add_marker(pytest.mark.skip(reason=reason))
