"""`rehearse`: replays a real log with code that is about to be deployed.

The log contains no results to compare with. So the new code runs in two processes with different hash seeds, time zones
and clocks, and the previous code, if given, runs in a third.
"""

import os
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from .._admin.call_summaries import shown
from .._admin.change_summaries import changes_of
from .._bridge.recording import Recording, recorded, recorded_backup
from .._checks.releases.comparison import Comparison
from .._checks.releases.policy import Policy, Verdict
from .._checks.releases.release import Release
from .._classes.versions.differences import Change
from .._datastore.releases.rehearsal import DIFFERENT_STATES
from .._machine.deployment import Deployment
from ._deployment import compare_releases
from ._describe import Describe, Described
from ._process import ENVIRONMENTS, Process
from ._programs import check_own_modules, edited_plugins, locate, shared_modules
from ._replay_log import Replayed, ReplayLog
from ._states import contrasted
from ._worker import Setup

#: The size of the checksum of an outcome.
_CHECKSUM_BYTES: Final = 8
#: The number of states that are compared in one replay.
_STATES_PER_REPLAY: Final = 16
#: How much state the first replay may hash in all, if each state is as large as the snapshot and log.
_CHECKPOINT_BUDGET_BYTES: Final = 8 << 20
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
    #: What the activation took, and the most bytes of memory that its process used. None without a new version.
    activation_seconds: float | None = None
    activation_peak_memory: int | None = None
    #: What a node would log about mistakes in the class during the replay.
    warnings: tuple[str, ...] = ()
    #: None unless the class is a datastore.
    deployment: Deployment | None = None


class Program(NamedTuple):
    """One release: how the user has named it, where it is, and what it defines."""

    spec: str
    setup: Setup
    described: Described


@dataclass(frozen=True)
class Review:
    """The differences between two releases of a class."""

    marked: list[Change]
    problems: list[Change]
    #: The value of `accept_code` that would remove all problems, if there is one.
    accept_code: str | None
    #: The edits of the source, and why they are unknown if they are.
    edits: list[str]
    unknown_source: str
    #: Whether the analysis sees a difference that is not in the source of the commands.
    has_other_values: bool
    #: The modules that both releases import from the same file.
    shared_modules: list[str]
    #: The commands for which the analysis cannot tell whether they need a marker.
    uninspected: list[str]


def load(store: str, against: str | None) -> tuple[Program, Program | None]:
    """Imports the new release, and the previous one if it is given."""
    specs = [store] if against is None else [store, against]
    setups = locate(specs)
    with ExitStack() as stack:
        processes = [stack.enter_context(Process(setup, ENVIRONMENTS[0])) for setup in setups]
        for process, setup in zip(processes, setups):
            process.ask(Describe(setup.module))
        described = [process.answer(Described) for process in processes]

    new = Program(store, setups[0], described[0])
    if against is None:
        return new, None
    old = Program(against, setups[1], described[1])
    check_own_modules(old.spec, old.described, new.described)
    check_own_modules(new.spec, new.described, old.described)
    return new, old


def review(new: Described, old: Described, accept_code: str | None = None, active: int = 0) -> Review | None:
    """Compares two releases without data, or returns None unless both are classes. `active` defaults to the newest
    version that both have.
    """
    if new.release is None or old.release is None:
        return None
    active = active or _assumed_version(new.release, old.release)

    pair = Policy(new.release, refuses=True, accept_code=accept_code or "").pair(old.release)
    comparison = Comparison(pair, active)
    is_accepted = pair.is_accepted or pair.needs_downtime
    marked = _conversion(new, active + 1) or comparison.marked()
    if is_accepted:
        marked += [Change(f"{one.text}, which is accepted") for one in comparison.of_code]
    obstacles = [Change(*text.split("; ", 1)) for version, text in new.obstacles.items() if version > active]
    problems = comparison.problems() + obstacles
    can_accept = problems and not (comparison.of_schema or obstacles)
    verdicts = pair.commands(active, may_be_older=False)
    unnoticed = [f"the module `{name}` was edited, which nodes do not notice" for name in edited_plugins(new, old)]
    return Review(
        marked,
        problems,
        accept_code=comparison.hash if can_accept else None,
        edits=pair.edits() + unnoticed,
        has_other_values=pair.has_same_commands and new.release.code.id != old.release.code.id,
        unknown_source=new.release.source.unknown_reason or old.release.source.unknown_reason,
        shared_modules=shared_modules(new, old),
        uninspected=[name for name, verdict in verdicts.items() if verdict is Verdict.UNKNOWN],
    )


def _conversion(new: Described, version: int) -> list[Change]:
    """Describes a version that is a datastore. The comparison does not see its fields and commands."""
    if version not in new.stored_types:
        return []
    name = new.stored_types[version].class_name
    return [Change(f"`{name}` becomes a datastore in version {version}, which you must activate after the restart")]


def _assumed_version(new: Release, old: Release) -> int:
    newest = max(new.schemas)
    return newest if newest in old.schemas else max(old.schemas)


def review_datastore(new: Described, old: Described, active: int = 0) -> Deployment | None:
    """Like `review`, which covers the case that this returns None for: the active version is deterministic."""
    if new.release is None or old.release is None:
        return None
    return compare_releases(new, old, active or _assumed_version(new.release, old.release))


def rehearse(source: Path, new: Program, old: Program | None) -> Rehearsal:
    """Replays the log in a node's directory, or restores a backup."""
    releases = [one.described for one in (new, old) if one is not None]
    are_classes = all(one.release is not None for one in releases)
    with ExitStack() as stack:
        recording = stack.enter_context(recorded(source) if source.is_dir() else recorded_backup(source))
        if recording.changes and not _can_replay(recording, releases):
            stack.close()  # frees the first copy
            recording = stack.enter_context(recorded(source, as_at_start=True))

        files = [file for file in (recording.snapshot, recording.commands) if file >= 0]
        first = stack.enter_context(Process(new.setup, ENVIRONMENTS[0], files))
        second = stack.enter_context(Process(new.setup, ENVIRONMENTS[1], files))
        pairs = [_Pair(first, second, "in one process", "in another")]
        if old is not None:
            previous = stack.enter_context(Process(old.setup, ENVIRONMENTS[0], files))
            pairs.append(_Pair(first, previous, f"in {new.spec}", f"in {old.spec}", uses_digests=are_classes))
        return _compare(recording, pairs, _checkpoints(recording) if are_classes else [0, recording.count])


def _can_replay(recording: Recording, releases: list[Described]) -> bool:
    """A release may drop a version, or change its activation, once only the entries before a snapshot have it."""
    if any(recording.version not in one.versions for one in releases):
        return False
    if any(change.number in one.stored_types for one in releases for change in recording.changes):
        return False  # a datastore may have gained fields since its migration
    codes = [one.release.code for one in releases if one.release is not None]
    return len(codes) < 2 or not any(codes[0].activation_changes(codes[1], one.number) for one in recording.changes)


class _Pair(NamedTuple):
    """Two processes to compare, and how a message names each."""

    one: Process
    other: Process
    here: str
    there: str
    #: Two releases may name their records and enums differently, which only the nodes' digests ignore.
    uses_digests: bool = False

    def replay(self, request: ReplayLog) -> tuple[Replayed, Replayed]:
        self.one.ask(request)
        self.other.ask(request)
        return self.one.answer(Replayed), self.other.answer(Replayed)

    def states(self, run: Replayed) -> list[bytes]:
        return run.digests if self.uses_digests else run.states


def _checkpoints(recording: Recording) -> list[int]:
    """Returns the command counts after which to compare states. Later commands may overwrite a difference."""
    size = sum(os.fstat(file).st_size for file in (recording.snapshot, recording.commands) if file >= 0)
    step = 1 + recording.count * size // _CHECKPOINT_BUDGET_BYTES
    numbers = [*range(0, recording.count, step), recording.count]
    return [*numbers, recording.count + 1] if recording.changes else numbers


def _compare(recording: Recording, pairs: list[_Pair], states_at: list[int]) -> Rehearsal:
    request = ReplayLog(recording, recording.count, states_at)
    processes = dict.fromkeys(process for pair in pairs for process in (pair.one, pair.other))
    for process in processes:
        process.ask(replace(request, checks_deployment=process is pairs[0].one))
    runs = {process: process.answer(Replayed) for process in processes}
    mine = runs[pairs[0].one]
    if mine.migrated_digest != runs[pairs[0].other].migrated_digest and mine.migrated_digest:
        mine.not_upgraded = mine.not_upgraded or DIFFERENT_STATES
    if mine.deployment is not None and mine.deployment.problems:
        pairs = []

    found: Difference | None = None
    compared = True
    for pair in pairs:
        theirs = runs[pair.other]
        number = _first_differing_outcome(mine, theirs)
        # A byte-level store shows only its snapshot, whose encoding may have changed.
        if (mine.digests and theirs.digests) or mine.states[:1] == theirs.states[:1]:
            number = _first_difference(request, pair, mine, theirs, number)
        else:
            compared = False

        if number is not None:
            difference = _difference_at(recording, pair, number)
            if found is None or difference.index < found.index:
                found = difference

    if found is None and mine.stopped:
        found = Difference(mine.index, _last_entry(recording, mine), f"a node would stop: {mine.stopped}")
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
        mine.activation_seconds,
        mine.activation_peak_memory,
        tuple(mine.warnings),
        mine.deployment,
    )


def _first_differing_outcome(mine: Replayed, theirs: Replayed) -> int | None:
    if mine.outcomes == theirs.outcomes and bool(mine.stopped) == bool(theirs.stopped):
        return None
    return _alike(mine.outcomes, theirs.outcomes) + 1


def _first_difference(
    request: ReplayLog, pair: _Pair, mine: Replayed, theirs: Replayed, high: int | None
) -> int | None:
    """Returns the number of the first command after which the states differ, or else `high`."""
    # The states are the same after `low` commands, and something differs at the command `high`.
    low = 0
    while True:
        for number, state, its in zip(request.states_at, pair.states(mine), pair.states(theirs)):
            if high is not None and number >= high:
                break
            if state == its:
                low = number
            else:
                high = number
        if high is None or high - low <= 1:
            return high

        step = max(1, (high - low) // _STATES_PER_REPLAY)
        numbers = sorted({*range(low + step, high, step), high - 1})
        request = ReplayLog(request.recording, high - 1, numbers)
        mine, theirs = pair.replay(request)
        if mine.stopped or theirs.stopped:  # it may lack the states that would narrow the range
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


def _difference_at(recording: Recording, pair: _Pair, number: int) -> Difference:
    here, there = pair.here, pair.there
    mine, theirs = pair.replay(ReplayLog(recording, number, details=True))
    first = theirs if theirs.stopped and not mine.stopped else mine
    index, command = first.index, _last_entry(recording, first)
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


def _last_entry(recording: Recording, run: Replayed) -> str:
    """Describes the entry at which a replay has ended."""
    is_activation = any(run.index == change.index for change in recording.changes)
    return "the activation of a version" if is_activation else _command(run.command)


def _command(data: bytes) -> str:
    call = shown(data)
    if call is None or "call" not in call:
        return _short(changes_of(data) or repr(data))
    arguments = ", ".join(f"{name}={value!r}" for name, value in call["arguments"].items())
    path = f"at({', '.join(map(repr, call['at']))})." if "at" in call else ""
    return _short(f"{path}{call['call']}({arguments})")


def _short(text: str) -> str:
    return text if len(text) <= _MAX_QUOTED_CHARS else f"{text[:_MAX_QUOTED_CHARS]}…"
