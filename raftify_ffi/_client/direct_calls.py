"""Submits a blocking client's commands from the caller's own thread.

This saves waking the event loop and starting a task. The loop's thread only receives the result, and wakes the caller.
Everything unusual is left to the event loop: the first call of a command, invalid arguments, retries and tracing.

Invariants:

- A command is submitted here only after the library has learned of every earlier cancellation. Otherwise a cancelled
  command could be applied after this one.
- Ctrl-C can interrupt this code anywhere, so it changes no state that other calls depend on.
- A signal handler may make a call or close the client, so none runs while this code holds a lock.
"""

from __future__ import annotations

import contextlib
import time
from typing import Any

from .._bridge.completions import TOKENS
from .._errors import InvalidArgument, RaftError, Refused
from .._ffi.library import lib
from .._ffi.timeouts import Timeout, milliseconds
from .._model.store import Buffer
from .._replicated.calls import Path
from .._replicated.methods import Method
from .call import may_retry, retry_command
from .client import RaftServiceClient
from .connection import Connection
from .loop_thread import LoopThread, ThreadCall


def call_method(
    thread: LoopThread[RaftServiceClient],
    method: Method[Any, Any, Any],
    arguments: tuple[Any, ...],
    named: dict[str, Any],
    timeout: Timeout,
    path: Path | None,
) -> Any:
    """Calls a command or query, and returns its result."""
    route, data = thread.subject._routes.known(method, path), None
    if route is not None:
        try:
            data = route.encode(arguments, named)
        except InvalidArgument:
            pass  # a newer version may accept the arguments
    if route is None or data is None or (connection := _ready_connection(thread)) is None:
        return thread.call(lambda client: client._call(method, arguments, named, timeout, path))
    begun = time.monotonic()
    try:
        return route.result(_submit(thread, connection, lib.raftify_client_propose_in_session, data, timeout))
    except Refused as error:
        if not may_retry(error):
            raise
        refusal = error
    return thread.call(lambda client: retry_command(client, route, arguments, named, timeout, begun, refusal))


def propose(thread: LoopThread[RaftServiceClient], data: Buffer, timeout: Timeout) -> bytes:
    """Replicates a command of bytes, and returns its result."""
    if type(data) is not bytes or (connection := _ready_connection(thread)) is None:
        return thread.call(lambda client: client.propose(data, timeout=timeout))
    return _submit(thread, connection, lib.raftify_client_propose, data, timeout)


def is_submitting(thread: LoopThread[RaftServiceClient]) -> bool:
    """Whether the caller is a signal handler that has interrupted a submission. The client cannot finish closing until
    that handler returns.
    """
    connection = thread.subject._connection
    return connection is not None and connection.pointer is not None and connection.pointer.is_in_call_here()


def _ready_connection(thread: LoopThread[RaftServiceClient]) -> Connection | None:
    """Returns the connection if a command may be submitted now."""
    client = thread.subject
    connection = client._connection
    if connection is None or client._is_traced or client._close_was_called:
        return None
    # A cancellation passes through these stages in this order.
    if thread.cancelled or client._abandoned or not connection.bridge.waiters.withdrawals.are_flushed():
        return None
    return connection


def _submit(thread: LoopThread[Any], connection: Connection, function: Any, data: bytes, timeout: Timeout) -> bytes:
    limit, pointer, pending = milliseconds(timeout), connection.pointer, connection.bridge.waiters.pending
    assert pointer is not None
    call: ThreadCall[bytes] = ThreadCall()
    token = TOKENS.one()
    try:
        pending[token] = call
        return thread.wait_for(call, pointer.call_unlocked, function, token, data, len(data), limit)
    except BaseException:
        if pending.pop(token, None) is not None:
            with contextlib.suppress(RaftError):  # the client was closed, which also ends the command
                pointer.call_unlocked(lib.raftify_client_withdraw, token)
        raise
