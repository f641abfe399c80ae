"""Replays a recorded log in this process."""

from __future__ import annotations

import hashlib
import sys
import time
from collections import deque
from collections.abc import Callable
from typing import Any

import msgspec

from .._apply.faults import is_node_fault
from .._apply.replies import text_of
from .._bridge.recording import Recording
from .._errors import Refused
from ._alone import Alone
from ._peak_memory import peak_memory, reset_peak_memory
from ._states import State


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


async def replay_log(factory: Callable[[], Any], request: ReplayLog) -> Replayed:
    alone, done = Alone(factory(), request.recording.version), Replayed()
    if alone.machine is not None:
        alone.machine.activation.activated_hash = request.recording.activated_hash
    await alone.must_be_empty()
    if reason := alone.lacks(request.recording.version):
        done.stopped = reason
        return done
    if (format := request.recording.format_at(sys.maxsize)) > alone.store.format:
        done.stopped = f"the log uses library format {format}, but this store only supports {alone.store.format}"
        return done
    if request.recording.snapshot >= 0:
        try:
            await alone.restore(request.recording.state())
        except Exception as error:
            done.stopped = f"the snapshot at index {request.recording.index} cannot be restored: {text_of(error)}"
            return done
    await _replay(alone, request, done)
    if alone.machine is not None and not done.stopped:
        done.version, done.newest = alone.versions()
        if request.until == request.recording.count and not request.details:
            await _activate(alone, done)
    return done


async def _activate(alone: Alone, done: Replayed) -> None:
    reset_peak_memory()
    begun = time.monotonic()
    done.not_upgraded = await alone.upgrade()
    if done.newest > done.version:
        done.activation_seconds = time.monotonic() - begun
        done.activation_peak_memory = peak_memory()


async def _replay(alone: Alone, request: ReplayLog, done: Replayed) -> None:
    outcomes = bytearray()
    wanted = set(request.states_at)
    changes = deque(request.recording.changes)

    async def record_state(number: int) -> None:
        if number not in wanted or done.stopped:
            return
        done.states.append(hashlib.sha256(repr(await _state_of(alone)).encode("utf-8", "replace")).digest())
        if alone.machine is not None:
            done.digests.append(await alone.digest())

    async def activate_before(index: int) -> None:
        while changes and changes[0].index < index and not done.stopped:
            change = changes.popleft()
            alone.format = request.recording.format_at(change.index)
            if reason := await alone.enter(change.index, change.number):
                done.stopped, done.index, done.command = reason, change.index, b""

    await record_state(0)
    if request.details and not request.until:
        done.changed = await _state_of(alone)

    before: State = {}
    for number, (command, applied) in enumerate(request.recording.entries(), start=1):
        if number > request.until:
            break
        last = request.details and number == request.until
        if last:
            before = await _state_of(alone)
        await activate_before(applied.index)
        if done.stopped:
            break
        alone.format = request.recording.format_at(applied.index)
        try:
            answer = await alone.apply(command, applied)
        except Exception as error:
            if is_node_fault(error):
                done.stopped, done.index, done.command = text_of(error), applied.index, command
                break
            text = error.to_text().removesuffix("\n{}") if isinstance(error, Refused) else text_of(error)
            outcome, told = b"\1" + text.encode("utf-8", "replace"), f"raised {text}"
            if isinstance(error, Refused):
                done.refused += 1
            else:
                done.raised += 1
                done.first_raised = done.first_raised or (applied.index, text)
        else:
            outcome, told = b"\0" + answer, f"returned {alone.shown(answer)}" if last else ""
        outcomes += hashlib.blake2b(outcome, digest_size=8).digest()
        await record_state(number)
        if last:
            after = await _state_of(alone)
            done.command, done.index, done.outcome = command, applied.index, told
            done.changed = {place: text for place, text in after.items() if before.get(place) != text}
            done.changed.update({place: "missing" for place in before if place not in after})
    done.outcomes = bytes(outcomes)
    if request.until >= request.recording.count:
        await activate_before(sys.maxsize)
        await record_state(request.recording.count + 1)

    reports_activation = request.details and request.until > request.recording.count
    if reports_activation and request.recording.changes and not done.stopped:
        done.index = request.recording.changes[-1].index
        done.changed = await _state_of(alone)


async def _state_of(alone: Alone) -> State:
    """The log's initial state replaces whatever a class's `__init__` has set."""
    if alone.machine is not None and not alone.machine.has_begun:
        return {}
    return await alone.state()
