"""The result of `cache.lock`. It has the interface of redis-py's `Lock`, and is likewise a key that holds a token."""

import math
import pickle
import secrets
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from types import SimpleNamespace
from typing import Any, Final

from ... import RaftError, kit
from ..._errors import suppress_refusal
from .._outages import connection_errors

MAX_TTL_S: Final = 1e9
#: How long an interrupted caller waits for the release of its lock, which then continues in the background.
_CLEANUP_WAIT_S: Final = 1.0


class LockError(ValueError):
    """A lock was not acquired in time, or is not in the state that the call needs."""

    def __init__(self, message: str = "", lock_name: str | None = None) -> None:
        super().__init__(message)
        self.lock_name = lock_name


class LockNotOwnedError(LockError):
    """A lock has expired or was deleted since you acquired it. Another client may hold it now."""


class Lock:
    """A lock that lasts until it is released, or for `timeout` seconds. It is not renewed automatically."""

    def __init__(
        self,
        keys: kit.BlockingDict[Any],
        name: str,
        timeout: float | None,
        sleep: float,
        blocking: bool,
        blocking_timeout: float | None,
        thread_local: bool,
    ) -> None:
        self._keys = keys
        self.name, self.timeout, self.sleep = name, timeout, sleep
        self.blocking, self.blocking_timeout = blocking, blocking_timeout
        #: Its attribute `token` identifies the acquisition.
        self.local: Any = threading.local() if thread_local else SimpleNamespace()
        self.local.token = None

    def __enter__(self) -> Lock:
        if not self.acquire():
            raise LockError(f"the lock {self.name!r} is taken; try again, or raise blocking_timeout", self.name)
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    @connection_errors()
    def acquire(
        self,
        sleep: float | None = None,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | bytes | None = None,
    ) -> bool:
        """Returns whether the lock was acquired. The first three arguments override the values given to `cache.lock`."""
        sleep = self.sleep if sleep is None else sleep
        blocking = self.blocking if blocking is None else blocking
        blocking_timeout = self.blocking_timeout if blocking_timeout is None else blocking_timeout
        deadline = math.inf if blocking_timeout is None else time.monotonic() + blocking_timeout
        # A token of the caller's may be that of the current holder, whose lock an interruption must not release.
        guard = self._released_if_interrupted if token is None else lambda _: nullcontext()
        token = secrets.token_hex(16) if token is None else token
        is_free = True
        while True:
            with guard(token):
                if is_free and self._set(token, self.timeout, version=0):
                    self.local.token = _encoded(token)
                    return True
            if not blocking or time.monotonic() + sleep > deadline:
                return False
            time.sleep(sleep)
            is_free = not self.locked()  # a waiter only reads, because a rejected write is logged too

    @contextmanager
    def _released_if_interrupted(self, token: str | bytes) -> Iterator[None]:
        """Frees the lock after Ctrl-C, a `gevent.Timeout` or a kill. Without a `timeout`, it would stay forever."""
        try:
            yield
        except RaftError, LockError:
            raise
        except BaseException:
            cleanup = threading.Thread(target=self._release_quietly, args=[token], name="raftify-unlock", daemon=True)
            cleanup.start()
            cleanup.join(_CLEANUP_WAIT_S)
            raise

    def _release_quietly(self, token: str | bytes) -> None:
        with suppress(Exception):  # the caller gets its own error
            self._set(token, self.timeout, version=0)  # unlike a read, this cannot overtake the interrupted write
            self.do_release(token)

    @connection_errors()
    def locked(self) -> bool:
        """Returns whether anyone holds the lock."""
        return self._keys.ttl(self.name) is not None

    @connection_errors()
    def owned(self) -> bool:
        """Returns whether this object holds the lock."""
        token = getattr(self.local, "token", None)
        return token is not None and self._keys.get(self.name) == _stored(token)

    def release(self) -> None:
        """Releases the lock. After an outage, you can call it again."""
        token = self._token("release")
        self.local.token = None  # first, because the next holder may share this object
        try:
            with self._released_if_interrupted(token):
                self.do_release(token)
        except ConnectionError:
            self.local.token = self.local.token or token
            raise

    def do_release(self, expected_token: str | bytes) -> None:
        """Releases a lock that was acquired with this token, for example by another process."""
        self._change("release", expected_token, lambda version: self._keys.delete(self.name, if_version=version))

    def extend(self, additional_time: float, replace_ttl: bool = False) -> bool:
        """Adds seconds to the time that the lock has left, or replaces that time. Returns True."""
        token = self._token("extend")
        if self.timeout is None:
            raise LockError(f"cannot extend the lock {self.name!r}: it has no timeout", self.name)

        def write(version: int) -> bool:
            ttl = additional_time + (0 if replace_ttl else self._keys.ttl(self.name) or 0)
            return ttl <= 0 or self._set(token, ttl, version)

        self._change("extend", token, write)
        return True

    def reacquire(self) -> bool:
        """Gives the lock its full timeout again. Returns True."""
        return self.extend(self.timeout or 0, replace_ttl=True)

    def _token(self, action: str) -> str | bytes:
        token: str | bytes | None = getattr(self.local, "token", None)
        if token is None:
            raise LockError(f"cannot {action} the lock {self.name!r}: it is not held; acquire it first", self.name)
        return token

    def _set(self, token: str | bytes, ttl: float | None, version: int) -> bool:
        """Returns False if the key no longer has this version."""
        with suppress_refusal("changed"):
            self._keys.set(self.name, _stored(token), ttl=min(ttl, MAX_TTL_S) if ttl else None, if_version=version)
            return True
        return False

    @connection_errors()
    def _change(self, action: str, token: str | bytes, write: Callable[[int], bool]) -> None:
        """Makes a conditional write while the key holds the token. It is retried if another thread has extended it."""
        while (entry := self._keys.entry(self.name)) is not None and entry.value == _stored(token):
            with suppress_refusal("changed"):
                if write(entry.version):
                    return
        raise LockNotOwnedError(
            f"cannot {action} the lock {self.name!r}: it has expired or was deleted; give it a longer timeout",
            self.name,
        )


def _encoded(token: str | bytes) -> bytes:
    return token if isinstance(token, bytes) else str(token).encode()


def _stored(token: str | bytes) -> bytes:
    """Pickles a token as the cache does. The protocol is fixed, so that every Python version gets the same bytes."""
    return pickle.dumps(_encoded(token), 4)
