"""`rehearse`: replays a real log with code that is about to be deployed.

The log contains no results to compare with. So the new code runs in two processes with different hash seeds, time zones
and clocks, and the previous code, if given, runs in a third.
"""

from __future__ import annotations

import os
import sys
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from .._bridge.recording import Recording, recorded
from .._errors import InvalidArgument
from .._replicated.api.nodes import Change, Comparison, Policy
from .._replicated.api.stored import shown
from ._describe import Describe, Described
from ._process import ENVIRONMENTS, Process
from ._replay_log import Replayed, ReplayLog
from ._states import contrasted
from ._worker import Setup

#: The size of the checksum of an outcome.
_CHECKSUM_BYTES: Final = 8
#: The number of states that are compared in one replay.
_STATES_PER_REPLAY: Final = 16
_MAX_QUOTED_CHARS: Final = 300


@dataclass(frozen=True)
class Difference:
    """The first command whose outcome or resulting state differs. `index` is 0 for the snapshot."""

    index: int
    command: str
    text: str


@dataclass(frozen=True)
class Rehearsal:
    """The outcome of a rehearsal."""

    #: The index of the snapshot with which the log begins, or 0.
    snapshot_index: int
    commands: int
    refused: int
    raised: int
    #: The index and error message of the first command that raised anything other than `Refused`.
    first_raised: tuple[int, str] | None
    difference: Difference | None
    #: The active version of the class, and the newest one that the code supports.
    version: int
    newest: int
    #: Why the newest version cannot be activated.
    not_upgraded: str
    #: Whether states were compared, or only results.
    compared_states: bool


def program(spec: str) -> Setup:
    """Locates a state machine given as `module:Class`, or as `path/to/file.py:Class` for code in another directory."""
    where, _, name = spec.rpartition(":")
    if not where or not name:
        raise InvalidArgument(f"{spec}: expected module:Class or path/to/file.py:Class, for instance bank:Accounts")
    found = [os.path.abspath(part) for part in sys.path if part]
    if not where.endswith(".py"):
        return Setup([os.getcwd(), *found], where, "", name)
    file = Path(where).absolute()
    if not file.is_file():
        raise InvalidArgument(f"{spec}: the file {where} does not exist")
    # Import the module by its full name, so that it can import the rest of its package.
    root, module = file.parent, file.stem
    while (root / "__init__.py").exists():
        root, module = root.parent, f"{root.name}.{module}"
    return Setup([str(root), *(part for part in found if part != os.getcwd())], module, str(file), name)


@dataclass(frozen=True)
class Review:
    """The differences between two releases of a class."""

    marked: list[Change]
    problems: list[Change]
    #: The value of `accept_code` that would remove all problems, if there is one.
    accept_code: str | None


def described(*specs: str) -> list[Described]:
    with ExitStack() as stack:
        processes = [stack.enter_context(Process(program(spec), ENVIRONMENTS[0])) for spec in specs]
        for process in processes:
            process.ask(Describe())
        return [process.answer(Described) for process in processes]


def review(store: str, against: str, accept_code: str | None = None, active: int = 0) -> Review | None:
    """Compares two releases without data, or returns None unless both are classes. `active` defaults to the newest
    version that both have.
    """
    new, old = described(store, against)
    if new.release is None or old.release is None:
        return None
    if not active:
        newest = max(new.release.schemas)
        active = newest if newest in old.release.schemas else max(old.release.schemas)

    pair = Policy(new.release, refuses=True, accept_code=accept_code or "").pair(old.release)
    comparison = Comparison(pair, active)
    is_accepted = pair.is_accepted or pair.needs_downtime
    marked = comparison.marked()
    if is_accepted:
        marked += [Change(f"{one.text}, which is accepted") for one in comparison.of_code]
    obstacles = [Change(*text.split("; ", 1)) for version, text in new.obstacles.items() if version > active]
    problems = comparison.problems() + obstacles
    can_accept = problems and not (comparison.of_schema or obstacles)
    return Review(marked, problems, comparison.hash if can_accept else None)


def rehearse(directory: Path, store: str, against: str | None = None) -> Rehearsal:
    """Replays the log in `directory`. `store` and `against` name state machines, as described in `program`."""
    new, old = program(store), None if against is None else program(against)
    with ExitStack() as stack:
        recording = stack.enter_context(recorded(directory))
        if recording.changes and not _can_replay(recording, described(*filter(None, (store, against)))):
            stack.close()  # frees the first copy
            recording = stack.enter_context(recorded(directory, as_at_start=True))
        files = [file for file in (recording.snapshot, recording.commands) if file >= 0]
        first = stack.enter_context(Process(new, ENVIRONMENTS[0], files))
        pairs = [(first, stack.enter_context(Process(new, ENVIRONMENTS[1], files)), "in one process", "in another")]
        if old is not None:
            pairs.append(
                (first, stack.enter_context(Process(old, ENVIRONMENTS[0], files)), f"in {store}", f"in {against}")
            )
        return _compare(recording, pairs)


def _can_replay(recording: Recording, releases: list[Described]) -> bool:
    """A release may drop a version, or change its activation, once only the entries before a snapshot have it."""
    if any(recording.version not in one.versions for one in releases):
        return False
    codes = [one.release.code for one in releases if one.release is not None]
    return len(codes) < 2 or not any(codes[0].activation_changes(codes[1], one.number) for one in recording.changes)


def _compare(recording: Recording, pairs: list[tuple[Process, Process, str, str]]) -> Rehearsal:
    request = ReplayLog(recording, recording.count, [0, recording.count])
    processes = dict.fromkeys(process for pair in pairs for process in pair[:2])
    for process in processes:
        process.ask(request)
    runs = {process: process.answer(Replayed) for process in processes}
    mine = runs[pairs[0][0]]
    found: Difference | None = None
    compared = True
    for one, other, here, there in pairs:
        comparable = runs[one].states[:1] == runs[other].states[:1]
        compared &= comparable
        number = _first(recording, one, other, runs[one], runs[other], comparable)
        if number is not None:
            difference = _told(recording, one, other, number, here, there)
            if found is None or difference.index < found.index:
                found = difference
    if found is None and mine.stopped:
        found = Difference(mine.index, _command(mine.command), f"a node would stop: {mine.stopped}")
    return Rehearsal(
        recording.index,
        recording.count,
        mine.refused,
        mine.raised,
        mine.first_raised,
        found,
        mine.version,
        mine.newest,
        mine.not_upgraded,
        compared,
    )


def _both(one: Process, other: Process, request: ReplayLog) -> tuple[Replayed, Replayed]:
    one.ask(request)
    other.ask(request)
    return one.answer(Replayed), other.answer(Replayed)


def _first(
    recording: Recording, one: Process, other: Process, mine: Replayed, theirs: Replayed, comparable: bool
) -> int | None:
    """Returns the number of the first command on which the two runs differ, or None."""
    alike = _alike(mine.outcomes, theirs.outcomes)
    outcomes_differ = mine.outcomes != theirs.outcomes or bool(mine.stopped) != bool(theirs.stopped)
    if not outcomes_differ and (not comparable or mine.states == theirs.states):
        return None
    # The states are the same after `low` commands, and something differs at the command `high`.
    low, high = 0, alike + 1 if outcomes_differ else recording.count
    if not comparable:
        return high
    while high - low > 1:
        step = max(1, (high - low) // _STATES_PER_REPLAY)
        looks = sorted({*range(low + step, high, step), high - 1})
        here, there = _both(one, other, ReplayLog(recording, looks[-1], looks))
        for look, state, its in zip(looks, here.states, there.states):
            if state != its:
                high = look
                break
            low = look
    return high


def _alike(mine: bytes, theirs: bytes) -> int:
    """Returns the number of leading outcomes that are equal."""
    if mine == theirs:
        return len(mine) // _CHECKSUM_BYTES
    return next(
        (
            at // _CHECKSUM_BYTES
            for at in range(0, min(len(mine), len(theirs)), _CHECKSUM_BYTES)
            if mine[at : at + _CHECKSUM_BYTES] != theirs[at : at + _CHECKSUM_BYTES]
        ),
        min(len(mine), len(theirs)) // _CHECKSUM_BYTES,
    )


def _told(recording: Recording, one: Process, other: Process, number: int, here: str, there: str) -> Difference:
    mine, theirs = _both(one, other, ReplayLog(recording, number, details=True))
    first = theirs if theirs.stopped and not mine.stopped else mine
    index, command = first.index, _command(first.command)
    if mine.stopped != theirs.stopped:
        told = [
            f"a node would stop {where}: {run.stopped}" for run, where in ((mine, here), (theirs, there)) if run.stopped
        ]
        return Difference(index, command, "; ".join(told))
    if mine.outcome != theirs.outcome:
        outcome, its = contrasted(mine.outcome, theirs.outcome)
        return Difference(index, command, f"it {outcome} {here}, but {its} {there}")
    for place in sorted({*mine.changed, *theirs.changed}):
        state, its = (run.changed.get(place, "unchanged") for run in (mine, theirs))
        if state != its:
            state, its = contrasted(state, its)
            return Difference(index, command, f"{place} is {state} {here}, but {its} {there}")
    return Difference(index, command, f"the outcomes {here} and {there} differ, but not on every run")


def _command(data: bytes) -> str:
    call = shown(data)
    if call is None or "call" not in call:
        return _short(repr(data))
    arguments = ", ".join(f"{name}={value!r}" for name, value in call["arguments"].items())
    path = f"at({', '.join(map(repr, call['at']))})." if "at" in call else ""
    return _short(f"{path}{call['call']}({arguments})")


def _short(text: str) -> str:
    return text if len(text) <= _MAX_QUOTED_CHARS else f"{text[:_MAX_QUOTED_CHARS]}…"
