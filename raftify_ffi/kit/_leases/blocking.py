"""Blocking handles for locks, semaphores, elections, groups and barriers."""

import os
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from types import FrameType, TracebackType
from typing import NamedTuple

from ..._client.blocking_watch import BlockingWatch
from ..._errors import InvalidArgument, RaftError
from ..._ffi.durations import Duration
from ..._ffi.timeouts import DEFAULT, Timeout
from ..._util.threads import start_callback
from .._common.errors import LeaseLost
from .._common.runner import BlockingHandle, EntryPoint, Runner, plain, refuse_async
from .handles import Barrier, Election, Group, Lease, ReadWriteLock, check_callback
from .held import Acquisitions, Held, acquisition_of
from .keeper import Claimed
from .state import Holder


class Term(int):
    """The argument of the function that `BlockingElection.run` calls: the number of the term, with the `token` and
    `lost` of `Held`."""

    _held: Held

    @property
    def token(self) -> int:
        return self._held.token

    @property
    def lost(self) -> bool:
        return self._held.lost


class _Caller:
    """Identifies the code that holds a lock, in order to detect when it would wait for itself.

    The thread alone is not enough. A thread pool, such as FastAPI's, runs unrelated requests on one thread, each in
    its own context.
    """

    _current: ContextVar[_Caller] = ContextVar("raftify_caller")

    def __init__(self) -> None:
        self.thread = threading.get_ident()

    @classmethod
    def current(cls) -> _Caller:
        caller = cls._current.get(None)
        if caller is None or caller.thread != threading.get_ident():
            cls._current.set(caller := cls())
        return caller


class _Block(NamedTuple):
    """A `with` block that has been entered."""

    held: Held
    frame: FrameType
    caller: _Caller


class BlockingLease[L: Lease](BlockingHandle[L]):
    """A lease that is held while a `with` block runs. If it was lost, the end of the block raises `LeaseLost`.

    Any number of threads may use the same object, and a block may end on another thread than it began on.
    """

    def __init__[S: EntryPoint](self, runner: Runner[S], make: Callable[[S], L]) -> None:
        super().__init__(runner, make)
        self._name = self._checker._terms.name
        self._blocks: list[_Block] = []
        self._acquisitions = Acquisitions()

    def acquire(self, *, timeout: Timeout = DEFAULT, on_lost: Callable[[], object] | None = None) -> Held:
        """Waits for the lease, and holds it until `release`, like `Lease.acquire`. `on_lost` runs on a new thread."""
        check_callback(on_lost)
        notify = None if on_lost is None else partial(start_callback, on_lost, "raftify-lost")
        caller = threading.current_thread()

        async def begin(lease: L) -> Held:
            return self._acquisitions.add(await lease._acquire(timeout, notify), caller)

        async def undo(lease: L, held: Held) -> None:
            await lease._release(self._acquisitions.take(self._name, held, caller))

        return self._begin("acquire()", begin, undo)

    def release(self, held: Held | None = None) -> None:
        """Releases a lease that `acquire` has returned, like `Lease.release`. Any thread may call this. On a thread
        that must not block its event loop, the release continues in the background."""
        claimed = self._acquisitions.take(self._name, held, threading.current_thread())
        self._end("release()", claimed)
        if claimed.lost:
            raise claimed.error()

    def _end(self, what: str, claimed: Claimed) -> None:
        """Releases the claim, in the background if this thread is interrupted or must not block."""
        is_last = claimed.depth == 1  # otherwise an outer block shares the claim
        try:
            with suppress(RaftError):  # if the release fails, the lease expires
                self._run(what, lambda lease: lease._release(claimed), must_finish=not is_last)
        finally:
            if is_last:
                claimed.keeper.release_soon(claimed)

    def __enter__(self) -> Held:
        caller, frame = _Caller.current(), sys._getframe(1)

        async def begin(lease: L) -> _Block:
            self._blocks.append(block := _Block(Held(await lease._claim(caller)), frame, caller))
            return block

        async def undo(lease: L, block: _Block) -> None:
            with suppress(ValueError):  # another thread has ended it in place of its own block
                self._blocks.remove(block)
                await lease._release(acquisition_of(block.held).claimed)

        return self._begin("a lease", begin, undo).held

    def _ending_block(self, frame: FrameType) -> _Block:
        """Removes and returns the block that ends. A `with` statement enters and exits in the same frame, even in a
        generator that moves between threads. An `ExitStack` does not, so the caller decides then."""
        caller = _Caller.current()
        while blocks := self._blocks[::-1]:
            block = max(blocks, key=lambda one: (one.frame is frame, one.caller is caller))
            with suppress(ValueError):  # another thread has just taken it
                self._blocks.remove(block)
                return block
        raise InvalidArgument("this lock is not held; release it through the object that acquired it")

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        acquisition = acquisition_of(self._ending_block(sys._getframe(1)).held)
        claimed = acquisition.claimed
        if acquisition.is_inherited:
            if kind is None:
                acquisition.check_process()
            return
        self._end("a lease", claimed)
        if kind is None and claimed.lost:
            raise claimed.error()

    # ---- generated from `Lease` by tools/generate_blocking.py; do not edit -------------------------------------------

    def holders(self) -> list[Holder]:
        """Returns the value and fencing token of each current holder, in order of acquisition."""
        return self._run("holders()", lambda lease: lease.holders())


class BlockingReadWriteLock(BlockingHandle[ReadWriteLock]):
    """A lock that admits any number of readers, or one writer."""

    def read(self) -> BlockingLease[Lease]:
        """Returns the read lock, for `with`."""
        return BlockingLease(self._runner, lambda shared: self._make(shared).read())

    def write(self) -> BlockingLease[Lease]:
        """Returns the write lock, for `with`."""
        return BlockingLease(self._runner, lambda shared: self._make(shared).write())


class BlockingElection(BlockingLease[Election]):
    """A leader election: at most one candidate leads at a time. Use `run`, or `with election as held:`."""

    def watch(self) -> BlockingWatch[str | None]:
        """Returns an iterator over the leader's value: the current one, and then each change."""
        return BlockingWatch(self._run, lambda election: election.watch())

    def run[T](self, work: Callable[[Term], T]) -> T:
        """Calls `work(term)` once this client is elected, and returns its result.

        Nothing interrupts a thread, so `work` should return when `term.lost` is true. It is then called again in
        this client's next term.
        """
        refuse_async("run()", work)
        was_elected = False
        while True:
            try:
                with self._candidacy(was_elected) as held:
                    term = Term(held.token)
                    term._held = held
                    return plain("run()", work(term))
            except LeaseLost as error:
                if error.lease != self._name:
                    raise  # `work` has lost a lease of its own
            was_elected = True

    def _candidacy(self, was_elected: bool) -> BlockingLease[Election]:
        return BlockingLease(self._runner, lambda shared: self._make(shared)._candidacy(was_elected))

    # ---- generated from `Election` by tools/generate_blocking.py; do not edit ----------------------------------------

    def leader(self) -> str | None:
        """Returns the current leader's value, or None if there is no leader."""
        return self._run("leader()", lambda election: election.leader())


class BlockingGroup(BlockingHandle[Group]):
    """Tracks which processes are alive: `with shared.group("web", "10.0.0.5:8000"):`."""

    def __init__[S: EntryPoint](self, runner: Runner[S], make: Callable[[S], Group]) -> None:
        super().__init__(runner, make)
        self._joined: list[tuple[int, Group]] = []

    def __enter__(self) -> None:
        async def join(group: Group) -> Group:
            await group.__aenter__()
            return group

        self._joined.append((os.getpid(), self._begin("a group", join, lambda _, group: group.__aexit__())))

    def __exit__(self, *_: object) -> None:
        pid, group = self._joined.pop()
        if pid == os.getpid():
            with suppress(RaftError):  # if leaving fails, the membership expires
                self._run("a group", lambda _: group.__aexit__(), must_finish=True)

    def watch(self) -> BlockingWatch[list[str]]:
        """Returns an iterator over the members' values: the current ones, and then each change."""
        return BlockingWatch(self._run, lambda group: group.watch())

    # ---- generated from `Group` by tools/generate_blocking.py; do not edit -------------------------------------------

    def members(self) -> list[str]:
        """Returns the values of the current members, in the order in which they joined."""
        return self._run("members()", lambda group: group.members())


class BlockingBarrier(BlockingHandle[Barrier]):
    """Blocks callers until a given number of them are waiting."""

    # ---- generated from `Barrier` by tools/generate_blocking.py; do not edit -----------------------------------------

    def wait(self, *, timeout: Duration | None = None) -> int:
        """Waits for the other parties. Returns a number that is the same for all callers that pass together.

        See `Barrier.wait` for details.
        """
        return self._run("wait()", lambda barrier: barrier.wait(timeout=timeout))
