"""kombu's tests for any transport, applied to ours. celery_suites.py runs this file inside kombu's sources."""

import os
import socket
from collections.abc import Iterator

import kombu
import pytest
from t.integration import common, test_redis

import raftify_ffi.contrib.celery  # noqa: F401  (registers the scheme)


@pytest.fixture
def connection() -> Iterator[kombu.Connection]:
    with kombu.Connection(os.environ["TEST_BROKER"]) as connection:
        yield connection


@pytest.fixture
def invalid_connection() -> Iterator[kombu.Connection]:
    scheme = os.environ["TEST_BROKER"].partition(":")[0]
    with socket.socket() as reserved:  # bound, but not listening
        reserved.bind(("127.0.0.1", 0))
        yield kombu.Connection(f"{scheme}://127.0.0.1:{reserved.getsockname()[1]}", connect_timeout=0.2)


class test_Basic(common.BasicFunctionality):
    pass


class test_ExchangeTypes(common.BaseExchangeTypes):
    pass


class test_TimeToLive(common.BaseTimeToLive):
    pass


class test_Priority(test_redis.test_RedisPriority):
    """The variant for transports where 0 is the highest priority, and `drain_events` delivers one message."""


class test_Message(common.BaseMessage):
    pass


class test_EventLoop(common.BaseEventLoop):
    pass
