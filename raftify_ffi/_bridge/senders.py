"""The library calls with which an `Outbox` submits its commands or queries."""

from array import array
from collections.abc import Sequence
from typing import Final, Protocol

from .._ffi.client import NativeClient
from .._ffi.node import NativeNode

#: The maximum number of bytes to concatenate for one call. Beyond this, copying costs more than it saves.
_MAX_JOINED_BYTES: Final = 4 << 20


class Sender(Protocol):
    """Submits requests of one kind to a node or client."""

    #: This many small requests are submitted without waiting for the end of the event loop's iteration. The cluster then
    #: works on them while the event loop runs the other callers.
    full_batch: int

    def send(self, token: int, timeout_ms: int, request: bytes) -> None: ...

    def send_all(self, first_token: int, timeout_ms: int, requests: Sequence[bytes], *, can_split: bool) -> bool:
        """Submits all requests or none, with consecutive tokens. Returns False if they should be split instead."""

    def withdraw(self, tokens: list[int]) -> None: ...


class CommandSender:
    #: Smaller batches would cost more in syncs and wake-ups than they gain.
    full_batch = 128

    def __init__(self, native: NativeNode | NativeClient, *, in_session: bool) -> None:
        self._native = native
        self._in_session = in_session

    def send(self, token: int, timeout_ms: int, request: bytes) -> None:
        self._native.propose(token, timeout_ms, request, self._in_session)

    def send_all(self, first_token: int, timeout_ms: int, requests: Sequence[bytes], *, can_split: bool) -> bool:
        """A node copies all commands of a call into one buffer, which stays in memory as a whole even if the node has
        room for only one of them.
        """
        sizes = array("Q", map(len, requests))
        is_group = not can_split and not self._in_session
        if isinstance(self._native, NativeNode) and sum(sizes) > _MAX_JOINED_BYTES:
            if can_split:
                return False
            if is_group:
                self._native.propose_many(first_token, timeout_ms, requests)
                return True

        if is_group:
            self._native.propose_group(first_token, timeout_ms, b"".join(requests), sizes)
        else:
            self._native.propose_row(first_token, timeout_ms, b"".join(requests), sizes, self._in_session)
        return True

    def withdraw(self, tokens: list[int]) -> None:
        self._native.withdraw(tokens)


class QuerySender:
    """Submits a client's queries. Each completes separately, with an `Answer`."""

    #: Queries need no sync, so smaller batches pay off than for commands.
    full_batch = 32

    def __init__(self, native: NativeClient, *, is_stale: bool) -> None:
        self._native = native
        self._is_stale = is_stale

    def send(self, token: int, timeout_ms: int, request: bytes) -> None:
        if self._is_stale:
            self._native.query_stale(token, timeout_ms, request)
        else:
            self._native.query(token, timeout_ms, request, None)

    def send_all(self, first_token: int, timeout_ms: int, requests: Sequence[bytes], *, can_split: bool) -> bool:
        sizes = array("Q", map(len, requests))
        if can_split and sum(sizes) > _MAX_JOINED_BYTES:
            return False
        self._native.query_row(first_token, timeout_ms, b"".join(requests), sizes, self._is_stale)
        return True

    def withdraw(self, tokens: list[int]) -> None:
        self._native.withdraw(tokens)
