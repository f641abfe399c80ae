"""Observes and closes the blocking clients that adapters open."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from raftify_ffi._calls.caller import Caller
from raftify_ffi._client.loop_thread import _living


@contextmanager
def recorded_calls() -> Iterator[list[str]]:
    """Yields the names of the commands and queries that clients send, except for the circuit breaker's probes."""
    names, call = [], Caller.call

    def record(caller, method, arguments, *others, **named):
        if arguments != ("", ""):
            names.append(method.__name__)
        return call(caller, method, arguments, *others, **named)

    with patch.object(Caller, "call", record):
        yield names


@contextmanager
def no_clients_left() -> Iterator[None]:
    """Closes the blocking clients that the block has opened. Caches and storages keep theirs until the process exits."""
    before = set(_living)
    yield
    for thread in (threads := set(_living) - before):
        thread.end()
    for thread in threads:
        thread.join()
    for other in threading.enumerate():
        if other.name == "raftify-call":  # it frees a client
            other.join()
