"""Replays a recorded log in this process."""

import hashlib
import sys
import time
from collections.abc import Callable
from contextlib import aclosing
from typing import Any

import msgspec

from .._apply.faults import is_node_fault
from .._apply.replies import text_of
from .._bridge.recording import Recording
from .._checks.releases.log_replay import LogReplay, ReplayedEntry, UnsupportedEntry
from .._errors import Refused
from .._machine.deployment import Deployment
from ._alone import Alone
from ._crashes import Crashes
from ._peak_memory import peak_memory, reset_peak_memory
from ._states import State, stored_state


class ReplayLog(msgspec.Struct, frozen=True, tag=True):
    """A request to replay a log."""

    recording: Recording
    #: The number of commands to apply.
    until: int
    #: The command counts after which to checksum the state, in ascending order. Activations
    #: that follow the last command count as one more.
    states_at: list[int] = []
    #: Whether to report the last command's outcome as text, along with its changes.
    details: bool = False
    #: Whether to find out if a datastore would start, and to decode its rows.
    checks_deployment: bool = False


class Replayed(msgspec.Struct):
    #: The checksum of each command's outcome, 8 bytes long.
    outcomes: bytes = b""
    #: The checksums of the state's text, and for a class also the digests that nodes compare.
    states: list[bytes] = []
    digests: list[bytes] = []
    #: How many commands raised `Refused`, and how many raised anything else.
    refused: int = 0
    raised: int = 0
    #: The index and error message of the first command that raised anything else.
    first_raised: tuple[int, str] | None = None
    #: Why a node would stop at the next command, or at the snapshot.
    stopped: str = ""
    #: The last command, its index, its outcome, and the paths in the state that it changed.
    command: bytes = b""
    index: int = 0
    outcome: str = ""
    changed: State = {}
    #: The active version of the class at the end, and the newest one that the code supports. 0 for a byte-level store.
    version: int = 0
    newest: int = 0
    #: Why the newest version cannot be activated on the final state.
    not_upgraded: str = ""
    #: What that activation took, and the most bytes of memory that the process used in it.
    activation_seconds: float | None = None
    activation_peak_memory: int | None = None
    #: The digest of the state after a datastore's migration.
    migrated_digest: bytes = b""
    #: What a node would log about mistakes in the class, during the replay and at a snapshot after it.
    warnings: list[str] = []
    deployment: Deployment | None = None


async def replay_log(factory: Callable[[], Any], request: ReplayLog) -> Replayed:
    alone, done = Alone(factory()), Replayed()
    replay = LogReplay(alone.store, request.recording)
    await alone.must_be_empty()
    if alone.machine is not None:
        alone.machine.begin_start()
    if alone.machine is not None and request.checks_deployment:
        done.deployment = alone.machine.check_directory(request.recording)
        if done.deployment is not None:
            return done

    done.stopped = replay.obstacle_at(sys.maxsize)
    if done.stopped:
        return done

    try:
        await replay.restore()
    except Exception as error:
        done.stopped = f"the snapshot at index {request.recording.index} cannot be restored: {text_of(error)}"
        return done

    observer = _Observer(alone, request, done)
    await observer.follow(replay)
    if alone.machine is not None and alone.machine.has_begun:
        await alone.check_shared_objects()

    if alone.machine is not None and not done.stopped:
        done.version, done.newest = alone.versions()
        if request.checks_deployment:
            done.deployment = alone.machine.check_data()
        would_start = done.deployment is None or not done.deployment.problems
        if request.until == request.recording.count and not request.details and would_start:
            await _activate(alone, done)
        if done.deployment is not None:
            done.deployment.duplicates = alone.machine.duplicates()

    done.warnings = alone.warnings() + observer.crashes.warnings()
    return done


async def _activate(alone: Alone, done: Replayed) -> None:
    reset_peak_memory()
    begun = time.monotonic()
    done.not_upgraded = await alone.upgrade()
    if done.newest > done.version:
        done.activation_seconds = time.monotonic() - begun
        done.activation_peak_memory = peak_memory()
        if alone.machine is not None and done.newest in alone.machine.facts.rehearsed_versions:
            done.migrated_digest = await alone.digest()


class _Observer:
    """Notes in `done` what a request asks about a replay."""

    def __init__(self, alone: Alone, request: ReplayLog, done: Replayed) -> None:
        self._alone = alone
        self._request = request
        self._done = done
        self._wanted_states = set(request.states_at)
        self._outcomes = bytearray()
        self.crashes = Crashes()
        #: The number of commands that were applied.
        self._count = 0
        #: The state after the last command but one, if the request asks for details.
        self._state_before_last: State = {}

    async def follow(self, replay: LogReplay) -> None:
        request, done = self._request, self._done
        await self._observe_state()
        if request.details and not request.until:
            done.changed = await _state_of(self._alone)

        try:
            await self._observe_entries(replay)
        except UnsupportedEntry as error:
            done.stopped, done.index, done.command = str(error), error.index, b""
        done.outcomes = bytes(self._outcomes)
        if done.stopped or request.until < request.recording.count:
            return

        await self._checksum_state(request.recording.count + 1)
        if request.details and request.until > request.recording.count and request.recording.changes:
            done.index = request.recording.changes[-1].index
            done.changed = await _state_of(self._alone)

    @property
    def _is_finished(self) -> bool:
        """A replay of all commands also includes the activations after the last one."""
        return bool(self._done.stopped) or self._count == self._request.until < self._request.recording.count

    async def _observe_entries(self, replay: LogReplay) -> None:
        if self._is_finished:
            return
        async with aclosing(replay.apply_entries()) as entries:
            async for entry in entries:
                self._alone.format = self._request.recording.format_at(entry.index)
                await self._observe_entry(entry)
                if self._is_finished:
                    return

    async def _observe_entry(self, entry: ReplayedEntry) -> None:
        done, command = self._done, entry.command
        if entry.error is not None and is_node_fault(entry.error):
            done.stopped, done.index, done.command = text_of(entry.error), entry.index, command or b""
            return
        if command is None:
            return  # any other failure of an activation happens on every node, and leaves the state unchanged

        self._count += 1
        self._record_outcome(entry)
        await self._observe_state()
        if self._request.details and self._count == self._request.until:
            await self._record_details(command, entry)

    def _record_outcome(self, entry: ReplayedEntry) -> None:
        done = self._done
        if entry.error is None:
            outcome = b"\0" + entry.answer
        else:
            text = _error_text(entry.error)
            outcome = b"\1" + text.encode("utf-8", "replace")
            if isinstance(entry.error, Refused):
                done.refused += 1
            else:
                done.raised += 1
                self.crashes.add(f"the command at index {entry.index}", entry.error)
                done.first_raised = done.first_raised or (entry.index, text)
        self._outcomes += hashlib.blake2b(outcome, digest_size=8).digest()

    async def _observe_state(self) -> None:
        await self._checksum_state(self._count)
        if self._request.details and self._count + 1 == self._request.until <= self._request.recording.count:
            self._state_before_last = await _state_of(self._alone)

    async def _checksum_state(self, number: int) -> None:
        if number not in self._wanted_states:
            return
        text = repr(await _state_of(self._alone))
        self._done.states.append(hashlib.sha256(text.encode("utf-8", "replace")).digest())
        if self._alone.machine is not None:
            self._done.digests.append(await self._alone.digest())

    async def _record_details(self, command: bytes, entry: ReplayedEntry) -> None:
        done = self._done
        done.command, done.index = command, entry.index
        if entry.error is None:
            done.outcome = f"returned {self._alone.shown(entry.answer)}"
        else:
            done.outcome = f"raised {_error_text(entry.error)}"

        before, after = self._state_before_last, await _state_of(self._alone)
        done.changed = {place: text for place, text in after.items() if before.get(place) != text}
        done.changed.update({place: "missing" for place in before if place not in after})


def _error_text(error: Exception) -> str:
    return error.to_text().removesuffix("\n{}") if isinstance(error, Refused) else text_of(error)


async def _state_of(alone: Alone) -> State:
    """The log's initial state replaces whatever a class's `__init__` has set."""
    if alone.machine is not None and not alone.machine.has_begun:
        return {}
    return stored_state(alone.store) or await alone.state()
