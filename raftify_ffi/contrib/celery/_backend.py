"""The result backend. Results are keys of a dict, and callers wait for them with watches."""

import asyncio
import math
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Iterable, Iterator
from contextlib import closing, contextmanager, nullcontext, suppress
from functools import partial
from typing import Any, Final

from celery import states
from celery.backends.base import KeyValueStoreBackend
from celery.canvas import maybe_signature
from celery.exceptions import BackendGetMetaError, BackendStoreError, ChordError, ImproperlyConfigured
from celery.exceptions import TimeoutError as ResultTimeout
from celery.result import GroupResult, ResultSet, allow_join_result, result_from_tuple
from kombu.utils.encoding import bytes_to_str
from kombu.utils.functional import retry_over_time
from vine import promise

from ... import QuotaExceeded, RaftError, kit
from ..._errors import suppress_refusal
from ..._ffi.logs import package_logger
from .._outages import reject_credentials
from ._chords import Chord
from ._session import BackgroundCall, Session, check_setup, is_outage, session_for, through_outages

Meta = dict[str, Any]
Callback = Callable[..., object]

logger = package_logger("raftify.celery")

_RESULTS: Final = "celery.results"
#: How many results of a group are watched at a time.
_MAX_WATCHES: Final = 128
#: With a shorter timeout, a finished task's result might not arrive through a watch in time.
_MIN_WATCH_S: Final = 5.0
#: How long an unfinished chord is kept at least.
_MIN_CHORD_TTL_S: Final = 7 * 24 * 3600.0
#: The part of the headroom that results may use. The rest remains for retries, chains, chords and remote control.
_RESULT_HEADROOM: Final = 0.5


class _Outage(Exception):
    """Marks the errors that `retry_over_time` retries."""


class Backend(KeyValueStoreBackend):  # type: ignore[misc]
    """A result backend for URLs such as `raftify://ann:7001?node=bob:7001`."""

    supports_autoexpire = True
    supports_failure_expires = True
    supports_native_join = True
    supports_result_compression = True
    #: Makes a group call its `then` callbacks.
    is_async = True

    def __init__(self, app: Any, url: str | None = None, **options: Any) -> None:
        super().__init__(app=app, url=url, **options)
        if not url:
            raise ImproperlyConfigured("set result_backend to a URL, as in raftify://HOST:PORT?node=HOST:PORT")
        check_setup(url)
        settings = app.conf.get("result_backend_transport_options") or {}
        reject_credentials(settings, "result_backend_transport_options", ImproperlyConfigured)
        policy = settings.get("retry_policy", {})
        self._retry_policy = {**self.retry_policy, **policy}

    def __reduce__(self, args: tuple[Any, ...] = (), kwargs: dict[str, Any] | None = None) -> Any:
        return super().__reduce__(args, {**(kwargs or {}), "url": self.url, "expires": self.expires})

    def as_uri(self, include_password: bool = False) -> str:
        return str(self.url)

    @property
    def _session(self) -> Session:
        return session_for(self.url)

    @property
    def _results(self) -> kit.BlockingDict[Any]:
        return self._session.blocking.with_headroom(_RESULT_HEADROOM).dict(_RESULTS)

    def _ttl(self, setting: str | None = None) -> float | None:
        """Returns the TTL that a setting gives, by default that of all results. None means that they do not expire."""
        value = None if setting is None else self.app.conf.get(setting)
        seconds = self.expires if value is None else self.prepare_expires(value)
        return float(seconds) if seconds and seconds > 0 else None

    # ---- calls and outages -------------------------------------------------------------------------------------------

    def _read[T](self, call: Callable[[], T]) -> T:
        try:
            return call()
        except RaftError as error:
            raise BackendGetMetaError(f"cannot read from the result backend {self.url}: {error}") from error

    def _write[T](self, call: Callable[[], T]) -> T:
        """Makes an idempotent call, and retries it during an outage according to `retry_policy`."""

        def attempt() -> T:
            try:
                return call()
            except RaftError as error:
                if is_outage(error):
                    raise _Outage from error
                raise

        def report(error: _Outage, intervals: Iterator[float], retries: int) -> float:
            logger.warning("cannot write to the result backend %s, and will retry: %s", self.url, error.__cause__)
            return next(intervals)

        try:
            return retry_over_time(attempt, _Outage, errback=report, **self._retry_policy)  # type: ignore[no-any-return]
        except (RaftError, _Outage) as error:
            cause = error.__cause__ if isinstance(error, _Outage) else error
            raise BackendStoreError(f"cannot write to the result backend {self.url}: {cause}") from cause

    def exception_safe_to_retry(self, exc: BaseException) -> bool:
        return is_outage(exc.__cause__)

    # ---- keys --------------------------------------------------------------------------------------------------------

    def get(self, key: bytes) -> Any:
        return self._read(lambda: self._results.get(bytes_to_str(key)))

    def mget(self, keys: Iterable[bytes]) -> list[Any]:
        names = [bytes_to_str(key) for key in keys]
        found = self._read(lambda: self._results.get_many(names))
        return [found.get(name) for name in names]

    def set(self, key: bytes, value: str | bytes) -> None:
        self._write(lambda: self._results.set(bytes_to_str(key), value, ttl=self._ttl()))

    def delete(self, key: bytes) -> None:
        self._write(lambda: self._results.delete(bytes_to_str(key)))

    def _store_result(
        self, task_id: str, result: Any, state: str, traceback: Any = None, request: Any = None, **_: Any
    ) -> Any:
        """Stores a state unless the task has succeeded. The usual case, a task's first state, takes one call."""
        meta = self._get_result_meta(result=result, state=state, traceback=traceback, request=request)
        meta["task_id"] = str(bytes_to_str(task_id))
        key, value = bytes_to_str(self.get_key_for_task(task_id)), self.encode(meta)
        ttl = self._ttl("result_failure_expires" if state == states.FAILURE else None)

        def replace(version: int) -> Any:
            """Returns None once the value is stored, or else the entry that is in the way."""
            while True:
                with suppress_refusal("changed"):
                    self._results.set(key, value, ttl=ttl, if_version=version)
                    return None
                if (current := self._results.entry(key)) is not None:
                    return current
                version = 0

        # Celery turns an error into a failure of the task. That suits a lost result, but not a lost STARTED or RETRY.
        with nullcontext() if state == states.SUCCESS else _logged_if_full(f"the state {state} of task {task_id}"):
            current = self._write(partial(replace, 0))
            while current is not None and self.decode(current.value)["status"] != states.SUCCESS:
                current = self._write(partial(replace, current.version))
        return result

    # A worker calls these two before it acknowledges the task. They also update its chord and send its errbacks.

    def mark_as_failure(self, task_id: str, *args: Any, **options: Any) -> None:
        with _logged_if_full(f"the failure of task {task_id}"):
            super().mark_as_failure(task_id, *args, **options)

    def mark_as_revoked(self, task_id: str, *args: Any, **options: Any) -> None:
        with _logged_if_full(f"the revocation of task {task_id}"):
            super().mark_as_revoked(task_id, *args, **options)

    # ---- waiting for results -----------------------------------------------------------------------------------------

    def wait_for_pending(
        self,
        result: Any,
        timeout: float | None = None,
        interval: float | None = 0.5,
        on_message: Callback | None = None,
        on_interval: Callback | None = None,
        callback: Callback | None = None,
        propagate: bool = True,
        **_: Any,
    ) -> Any:
        self._ensure_not_eager()
        ids = [result.id]
        # Celery passes a promise. Its function polls the parents for a failure, and its listener is the caller's.
        follows_parents = isinstance(on_interval, promise) and on_interval.fun is not None
        if isinstance(on_interval, promise):
            (on_interval,) = on_interval.listeners
        if follows_parents:
            ids += [task.id for task in _unfinished(result._parents())]
        for task_id, meta in self.get_many(ids, timeout, interval, True, on_message, on_interval):
            if follows_parents and meta["status"] in states.PROPAGATE_STATES:
                result._maybe_reraise_parent_error()  # a parent's own exception takes precedence over a `ChordError`
            if task_id == result.id:
                result._maybe_set_cache(meta)
                break
        return result.maybe_throw(propagate=propagate, callback=callback)

    def iter_native(self, result: Any, *args: Any, **options: Any) -> Iterator[tuple[str, Any]]:
        """Also passes each outcome to the task's `AsyncResult`, which caches it and calls its `then` callbacks."""
        tasks = {task.id: task for task in _unfinished(result.results)}
        for task_id, meta in super().iter_native(result, *args, **options):
            if (task := tasks.get(task_id)) is not None and task._cache is None:
                task._maybe_set_cache(meta)
            yield task_id, meta

    def wait_for(
        self,
        task_id: str,
        timeout: float | None = None,
        interval: float | None = 0.5,
        no_ack: bool = True,
        on_interval: Callback | None = None,
        on_message: Callback | None = None,
    ) -> Meta:
        self._ensure_not_eager()
        ((_, meta),) = self.get_many([task_id], timeout, interval, no_ack, on_message, on_interval)
        return meta

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: float | None = None,
        interval: float | None = 0.5,
        no_ack: bool = True,
        on_message: Callback | None = None,
        on_interval: Callback | None = None,
        max_iterations: int | None = None,
        READY_STATES: frozenset[str] = states.READY_STATES,
    ) -> Iterator[tuple[str, Meta]]:
        """Yields the tasks as they finish. `interval` only sets how often `on_interval` is called."""
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        ids = {bytes_to_str(self.get_key_for_task(task_id)): task_id for task_id in task_ids}
        # A watch starts with the current value, so a single task needs no separate read if there is time for that.
        is_watched = len(ids) == 1 and not max_iterations and (timeout is None or timeout >= _MIN_WATCH_S)
        stored = [None] if is_watched else self.mget(map(str.encode, ids))
        found = {key: self.decode_result(value) for key, value in zip(ids, stored) if value is not None}
        ready = {key: meta for key, meta in found.items() if meta["status"] in READY_STATES}
        pending = [] if max_iterations else [key for key in ids if key not in ready]
        with closing(self._follow(pending, READY_STATES, deadline, interval or 0.5, on_interval)) as later:
            for source in (ready.items(), later):
                for key, meta in source:
                    if on_message is not None:
                        on_message(meta)
                    if meta["status"] in READY_STATES:
                        self._cache[ids[key]] = meta
                        yield ids[key], meta

    def _follow(
        self, keys: list[str], final: frozenset[str], deadline: float, interval: float, on_interval: Callback | None
    ) -> Generator[tuple[str, Meta]]:
        """Yields the states of these keys as they change, until each has a final one."""
        changes: deque[tuple[str, AsyncIterator[Any], Any]] = deque()
        changed = asyncio.Event()

        async def watch(key: str, values: AsyncIterator[Any]) -> None:
            """Reports the next state."""
            try:
                while (value := await through_outages(partial(anext, values))) is None:
                    pass
            except Exception as error:
                value = error
            changes.append((key, values, value))
            changed.set()

        async def wait_for_change(seconds: float) -> None:
            if not changes:
                changed.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(seconds):
                        await changed.wait()

        waiting, results = keys[::-1], self._session.shared.dict(_RESULTS)
        watches: dict[str, BackgroundCall] = {}
        try:
            while waiting or watches:
                while waiting and len(watches) < _MAX_WATCHES:
                    key = waiting.pop()
                    watches[key] = self._session.start(watch(key, results.watch(key)))
                if not changes:
                    self._session.run(wait_for_change(max(0.0, min(interval, deadline - time.monotonic()))))
                if not changes:
                    if on_interval is not None:
                        on_interval()
                    if time.monotonic() >= deadline:
                        raise ResultTimeout("The operation timed out.")
                    continue
                key, values, value = changes.popleft()
                if isinstance(value, Exception):
                    raise BackendGetMetaError(f"cannot read from the result backend {self.url}: {value}") from value
                if (meta := self.decode_result(value))["status"] in final:
                    del watches[key]
                else:
                    watches[key] = self._session.start(watch(key, values))
                yield key, meta
        finally:
            for call in watches.values():
                call.cancel()

    # ---- chords ------------------------------------------------------------------------------------------------------

    def _chord(self, group_id: str) -> Chord:
        ttl = self._ttl("result_chord_expires")
        ttl = ttl and max(ttl, _MIN_CHORD_TTL_S)
        return Chord(self._session.shared.with_headroom(), bytes_to_str(self.get_key_for_chord(group_id)), ttl)

    def _write_chord[T](self, call: Callable[..., Coroutine[Any, Any, T]], *args: Any) -> T:
        return self._write(lambda: self._session.run(call(*args)))

    def apply_chord(self, header_result_args: Any, body: Any, **_: Any) -> None:
        group_id, results = header_result_args[:2]
        # The parts of a chord are a flat list, so nested groups need their structure. A lazy header has none.
        if type(results) in (list, tuple) and any(isinstance(one, GroupResult) for one in results):
            structure = self.encode(self.app.GroupResult(*header_result_args).as_tuple())
            self._write_chord(self._chord(group_id).set_structure, structure)

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        self._write_chord(self._chord(group_id).set_size, chord_size)

    def add_to_chord(self, chord_id: str, result: Any) -> None:
        self._write_chord(self._chord(chord_id).add_member, str(result.id))

    def on_chord_part_return(self, request: Any, state: str, result: Any, **_: Any) -> None:
        if not request.group or not request.id:
            return
        chord, task_id = self._chord(request.group), str(request.id)
        outcome = self.encode([task_id, state, self.encode_result(result, state)])
        header = self._write_chord(chord.finish_part, task_id, request.group_index, outcome)
        if header is None:
            return
        callback = maybe_signature(request.chord, app=self.app)
        try:
            self._call_back(callback, *header)
        except ChordError as error:
            logger.exception("chord %r failed", request.group)
            self.chord_error_from_stack(callback, error)
        self._write_chord(chord.delete)

    def _call_back(self, callback: Any, outcomes: list[Any], structure: Any) -> None:
        """Sends the body of a chord whose header has finished, or raises `ChordError`."""
        values = []
        for task_id, state, value in map(self.decode, outcomes):
            if state in states.EXCEPTION_STATES:
                value = self.exception_to_python(value)
            if state in states.PROPAGATE_STATES:
                raise ChordError(f"Dependency {task_id} raised {value!r}") from value
            values.append(value)
        if structure is not None:
            try:
                with allow_join_result():
                    header = result_from_tuple(self.decode(structure), self.app)
                    values = header.join_native(timeout=self.app.conf.result_chord_join_timeout)
            except Exception as error:
                raise ChordError(f"Join error: {error!r}") from error
        try:
            callback.delay(values)
        except Exception as error:
            raise ChordError(f"Callback error: {error!r}") from error


@contextmanager
def _logged_if_full(what: str) -> Iterator[None]:
    """Continues after the block if a quota has rejected a write."""
    try:
        yield
    except (BackendStoreError, QuotaExceeded) as error:
        if not isinstance(error, QuotaExceeded) and not isinstance(error.__cause__, QuotaExceeded):
            raise
        logger.error("%s was not recorded: %s", what, error)


def _unfinished(results: Iterable[Any]) -> Iterator[Any]:
    """Yields the results whose outcome this process has not seen, including those in groups."""
    for result in results:
        if isinstance(result, ResultSet):
            yield from _unfinished(result.results)
        elif result._cache is None:
            yield result
