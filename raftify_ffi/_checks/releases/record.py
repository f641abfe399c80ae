"""The file `code.json`, in which a node records the releases that it has run (S29, changed code).

It is only a safeguard: if it is missing or damaged, the node starts, and has no earlier release to
compare with. `docs/internals/disk-format.md` specifies it. Older releases of this library read it
too, and drop the fields that they do not know.
"""

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from ..._model.config import DOWNTIME_PREFIX
from .policy import Pair, Policy
from .release import Announcement, Release, Start
from .source_digests import SourceDigests
from .switches import Switch, switched_until, with_switch

FILE_NAME: Final = "code.json"
#: How many earlier releases, and accepted pairs of them, a node remembers.
_MAX_REMEMBERED: Final = 32
_MAX_RUN_SOURCE_BYTES: Final = 4 << 10
_MAX_PREVIOUS_SOURCE_BYTES: Final = 256 << 10
#: After this many starts in a row with a new hash, an unedited command is taken to have one in each process.
_UNSTABLE_AFTER_STARTS: Final = 3
#: The last index of a new initial member's log.
_BOOTSTRAP_INDEX: Final = 1


class _Run(Release):
    """The release that has applied the entries since the previous run."""

    #: The last index that it may have applied. None if it is running or has crashed.
    until: int | None = None


class _Deployments(msgspec.Struct):
    #: False in the record of an archive, and in the oldest records. Its last run then stands for `last`.
    is_kept: bool = False
    #: The last release that could read the state, and the one before it.
    last: Release | None = None
    previous: Release | None = None
    #: The newest version that the state has had, or 0 if it is unknown.
    version: int = 0
    has_failed_activation: bool = False
    #: The index of the last attempt to activate each version.
    activations: dict[int, int] = {}
    #: The values that `accept_code` has had. A rollback needs them, because it usually reverts the settings too.
    accepted: list[str] = []
    #: The same pairs, by their `source_hash`.
    accepted_sources: list[str] = []
    #: The ids of all earlier fingerprints.
    earlier: list[str] = []
    #: The ids of the fingerprints and sources from which each step to `last` was checked or accepted.
    compatible: list[str] = []
    compatible_sources: list[str] = []
    #: The version whose release added an `upgrade` without `before=`, or 0. Only this tells it from a leftover one.
    unused_upgrade: int = 0
    #: By command: how many starts in a row gave it a new hash. Starts with edited source do not count.
    new_hashes: dict[str, int] = {}
    #: Whether `last` refuses to replay the changed commands of earlier releases.
    refuses_replays: bool = False
    switches: list[Switch] = []
    #: A member's conflicting release, which may have applied entries that this node has only stored.
    contested: _Run | None = None


class Contents(msgspec.Struct):
    runs: list[_Run] = []
    #: Whether earlier runs belong to an archived or lost cluster. The node then restores a snapshot of its own replay.
    is_restored: bool = False
    #: Whether the directory had no entries, and no release has passed the comparison with the cluster since.
    awaits_comparison: bool = False
    #: Whether it had a snapshot at that time, as after a restored backup.
    began_with_snapshot: bool = False
    #: The member whose code differed in that comparison, by the id of the fingerprint that was refused.
    refused_by: dict[str, int] = {}
    #: Until a node with entries passes that comparison: its last index from before. It applies no later entry.
    own_until: int | None = None
    #: Whether it has changed its release with downtime since it last passed.
    has_switched: bool = False
    deployments: _Deployments = msgspec.field(default_factory=_Deployments)

    @property
    def last_source(self) -> SourceDigests:
        return SourceDigests() if self.deployments.last is None else self.deployments.last.source


def read_record(directory: Path) -> Contents:
    try:
        return msgspec.json.decode((directory / FILE_NAME).read_bytes(), type=Contents)
    except OSError, msgspec.MsgspecError:
        return Contents()


def record_archived_code(directory: str, runs: Iterable[tuple[str, int]]) -> None:
    """Tells a restored directory which releases applied its log, as announcements with their last indexes."""
    contents = Contents(is_restored=True, deployments=_Deployments(refuses_replays=True))
    for text, until in runs:
        announcement = Announcement.decode(text)
        if announcement is not None:
            contents.runs.append(_run_of(announcement.release, until))
    if contents.runs:
        _write(Path(directory, FILE_NAME), msgspec.json.encode(contents))


def record_recovered_code(directory: str, sources: Iterable[str]) -> None:
    """Gives a recovered directory the record of the first source that has one. A new node may have none."""
    records = []
    for source in sources:
        file = next(Path(source).glob(f"node-*/{FILE_NAME}"), Path(source, FILE_NAME))  # it may be a `log_dir`
        records.append(read_record(file.parent))

    # A node that its cluster has refused stores entries that another release has applied.
    for contents in sorted(records, key=lambda one: one.has_switched):
        if contents.runs:
            recovered = replace(contents, is_restored=True, own_until=None, has_switched=False)
            _write(Path(directory, FILE_NAME), msgspec.json.encode(recovered))
            return


class Record:
    """The record of one run of a node. Only `save` changes the file."""

    def __init__(
        self,
        directory: Path,
        contents: Contents,
        release: Release,
        *,
        refuses: bool,
        accept_code: str,
        is_strict: bool = True,
    ) -> None:
        self.file = directory / FILE_NAME
        self._contents = contents
        self._saved = msgspec.json.encode(contents)
        self._deployments = deployments = contents.deployments
        self._release = release
        #: The last index that this release may have applied before this start.
        self._applied_before = 0
        #: What `save` writes until this release has read a state. It lacks this run, and its passed comparison.
        self._before_state: Contents | None = None
        #: Whether the directory has entries but no recorded release, and this one has not passed its comparison.
        self.has_unattributed_entries = False
        #: Whether this release is not recorded until it has passed its comparison, and the version that it has read.
        self._is_provisional = False
        self._provisional_version = 0
        #: As in `_Deployments`, including this start.
        self.switches = deployments.switches

        if deployments.last is None and contents.runs and not deployments.is_kept:
            deployments.last = contents.runs[-1].shortened(_MAX_RUN_SOURCE_BYTES)
        deployments.is_kept = True
        if accept_code:
            deployments.accepted = _with_acceptance(deployments.accepted, accept_code)

        #: The last other release that has read this directory's state.
        self.previous = deployments.previous
        if self.last is not None and not self._is_this_release(self.last):
            self.previous = self.last
        else:
            deployments.new_hashes = {}

        self.policy = Policy(self._release_as_seen_here(), refuses, accept_code, is_strict=is_strict)
        self._update_policy()

        if self.last is not None:
            pair = self.policy.pair(self.last)
            contents.has_switched |= pair.needs_downtime
            # A refusal would not undo what the same code has already served.
            self.policy.has_replayed_unchecked = (
                pair.has_same_commands and not is_strict and not deployments.refuses_replays
            )
        self.start = self._kind_of_start()

    def _is_this_release(self, other: Release) -> bool:
        return other.id == self._release.id and not self._release.has_other_python(other)

    def _release_as_seen_here(self) -> Release:
        release = self._release.after(self.previous)
        last, before = self.last, self._deployments.previous
        if last is None or before is None or last.source.id != before.source.id:
            return release

        restart = last.after(before).step
        if restart is None or not restart.changed or not release.source.id:
            return release
        return release.with_unstable(restart.changed)

    def _update_policy(self) -> None:
        deployments = self._deployments
        self.policy.accepted = {*deployments.accepted, *deployments.accepted_sources}
        self.policy.compatible = {*deployments.compatible, *deployments.compatible_sources}

    def _kind_of_start(self) -> Start:
        if not self.policy.refuses:
            return Start.UNCHECKED
        if self._contents.awaits_comparison:
            return Start.EMPTY_AGAIN
        if self.last is None:
            return Start.EMPTY
        return Start.SWITCHED if self._contents.has_switched else Start.ORDINARY

    def switch_automatically(self) -> None:
        """Replaces the last release as `accept_code="downtime-…"` would. Called before `begin_run`.

        The file names this release only once it has passed its comparison, so a rollback until then is an ordinary start.
        """
        assert self.last is not None
        self.policy.switches_from = self.last.id
        self.policy.compatible = ()
        self.start = Start.SWITCHED
        self._is_provisional = True

    def note_switch(self, snapshot_index: int) -> None:
        """Called before `begin_run` if this release replaces the last one with downtime."""
        assert self.last is not None
        limits = (snapshot_index, self.own_until, self.last_applied_index)
        until = min(one for one in limits if one is not None)
        self.switches = with_switch(self.switches, until, self.last.id)

    def adopt_switches(self, histories: Iterable[list[Switch]]) -> None:
        """Takes the history that reaches furthest, because this node skips those entries by installing a snapshot."""
        self.switches = max([self.switches, *histories], key=switched_until)
        self._deployments.switches = self.switches

    def save(self) -> None:
        """Raises `OSError`."""
        if self.has_unattributed_entries:
            return  # if this release is the wrong one, its record would get the right one refused

        contents = self._before_state or self._contents
        if contents.awaits_comparison:
            contents = Contents(
                awaits_comparison=True,
                began_with_snapshot=contents.began_with_snapshot,
                refused_by=contents.refused_by,
            )

        data = msgspec.json.encode(contents)
        if data != self._saved:
            _write(self.file, data)
            self._saved = data

    def is_lost(self) -> bool:
        """Returns whether another program has deleted the file, but not the node's log."""
        return not os.path.exists(self.file) and os.path.isdir(self.file.with_name("log"))

    def mark_unsaved(self) -> None:
        """Makes the next `save` write the file, even if nothing has changed."""
        self._saved = b""

    # ---- which release has applied which entries ---------------------------------------------------------------------

    @property
    def is_restored(self) -> bool:
        return self._contents.is_restored

    @property
    def last_applied_index(self) -> int | None:
        """The last index of the last run, if it is known. Valid before `begin_run`."""
        return self._contents.runs[-1].until if self._contents.runs else None

    @property
    def replays_until(self) -> int:
        """The last index that another release may have applied. Valid after `begin_run`."""
        return max((run.until or 0 for run in self._contents.runs[:-1]), default=0)

    def release_that_applied(self, index: int) -> Release | None:
        """Returns None if no other release has applied this entry. Valid after `begin_run`."""
        for run in self._contents.runs[:-1]:
            if index <= (run.until or 0):
                return run
        return None

    def with_known_source(self, other: Release) -> Release:
        """Completes a short form of source digests, if that source has run here."""
        for known in (self._release, self.previous):
            if known is not None and known.source.id == other.source.id:
                return replace(other, source=known.source)
        return other

    def begin_run(self, held_index: int, snapshot_index: int) -> None:
        """Records that this release applies the log from now on.

        The file says so only after `record_state`, because a release that cannot read the state applies nothing.
        """
        contents = self._contents
        own_until = held_index if contents.own_until is None else min(contents.own_until, held_index)
        for run in contents.runs:
            run.until = own_until if run.until is None else min(run.until, own_until)

        if self.contested is not None and self.contested.until is None:
            self.contested.until = held_index

        self._begin_comparison(own_until, snapshot_index)
        self._before_state = replace(contents, runs=list(contents.runs))

        if contents.runs and self._is_this_release(contents.runs[-1]):
            self._applied_before = contents.runs.pop().until or 0

        runs = []
        covered = snapshot_index
        for run in contents.runs:
            if run.until is not None and run.until > covered:
                runs.append(run)
                covered = run.until
        contents.is_restored &= bool(runs)
        contents.runs = [*runs, _run_of(self._release, None)]

        if not self.policy.refuses:
            self.pass_comparison()

    def end_run(self, last_index: int) -> None:
        """Records the last index that this release has applied. Otherwise the whole log counts."""
        self._contents.runs[-1].until = max(last_index, self._applied_before)

    # ---- the comparison with the cluster -----------------------------------------------------------------------------

    def _begin_comparison(self, own_until: int, snapshot_index: int) -> None:
        contents = self._contents
        if contents.awaits_comparison:
            return

        has_entries = own_until > max(snapshot_index, _BOOTSTRAP_INDEX)
        if self.last is None and not has_entries:
            contents.awaits_comparison = True
            contents.began_with_snapshot = snapshot_index > _BOOTSTRAP_INDEX
            return

        # A new node may have stored entries, and been killed before it wrote its first record.
        self.has_unattributed_entries = self.last is None
        contents.own_until = own_until
        if self.start is Start.EMPTY:
            self.start = Start.ORDINARY  # it only lacks the record, as a recovered directory may

    @property
    def needs_comparison(self) -> bool:
        return self._contents.awaits_comparison or self._contents.own_until is not None

    @property
    def own_until(self) -> int | None:
        """The last index from before the comparison began. None if the last start has passed it."""
        return self._contents.own_until

    @property
    def contested(self) -> _Run | None:
        return self._deployments.contested

    def record_contest(self, other: Release, until: int | None) -> None:
        """Records that a member's release may apply the entries up to this index, or all that this run stores."""
        self._deployments.contested = _run_of(other, until)

    def is_own_entry(self, index: int) -> bool:
        """Returns whether the node may apply an entry without that comparison."""
        return not self.has_unattributed_entries and index <= (self._contents.own_until or 0)

    @property
    def has_no_own_state(self) -> bool:
        return self._contents.awaits_comparison and not self._contents.began_with_snapshot

    @property
    def refused_by(self) -> int | None:
        return self._contents.refused_by.get(self._release.code.id)

    def fail_comparison(self, member: int) -> None:
        if self._contents.awaits_comparison:
            self._contents.refused_by[self._release.code.id] = member

    def pass_comparison(self) -> None:
        self.has_unattributed_entries = False
        contents = self._contents
        contents.awaits_comparison = False
        contents.refused_by = {}
        contents.own_until = None
        contents.has_switched = False
        contents.deployments.contested = None

        self._is_provisional = False
        if self._provisional_version:
            self.record_state(self._provisional_version)

    # ---- releases and versions ---------------------------------------------------------------------------------------

    @property
    def last(self) -> Release | None:
        """The last release that could read the state. One that fails before that does not count."""
        return self._deployments.last

    @property
    def has_run_fingerprint(self) -> bool:
        """Whether a release with this fingerprint has run here before, and was replaced."""
        return self._release.code.id in self._deployments.earlier

    def has_unstable_hash(self, name: str) -> bool:
        """Returns whether a command reaches a value that no restart brings back, such as the process id."""
        return self._deployments.new_hashes.get(name, 0) >= _UNSTABLE_AFTER_STARTS

    @property
    def unused_upgrade(self) -> int:
        return self._deployments.unused_upgrade

    def active_version(self, stored: int | None) -> int:
        """Returns the version that the log leads to, or 0. `stored` is the one that the engine has recorded."""
        deployments = self._deployments
        if deployments.has_failed_activation:
            return deployments.version
        return max(deployments.version, stored or 0)

    def replayed_activations(self, active: int, snapshot_index: int) -> set[int]:
        deployments = self._deployments
        versions = {version for version, index in deployments.activations.items() if index > snapshot_index}
        if deployments.version:
            versions.update(range(deployments.version + 1, active + 1))
        return versions

    def record_state(self, version: int) -> None:
        """Records that this release has read a state of this version."""
        if self._is_provisional:
            self._provisional_version = version
            return
        self._before_state = None

        deployments = self._deployments
        deployments.refuses_replays = self.policy.refuses and not self.policy.has_replayed_unchecked
        deployments.switches = self.switches
        if self.last is not None and self.last.id != self._release.id:
            self._record_step(self.policy.pair(self.last))

        if version > deployments.version:
            deployments.version = version
            deployments.has_failed_activation = False

        schemas = {number: one for number, one in self._release.schemas.items() if number >= deployments.version}
        deployments.last = replace(self._release, schemas=schemas)

    def _record_step(self, pair: Pair) -> None:
        deployments = self._deployments
        old, new = pair.other, pair.mine
        deployments.previous = old.shortened(_MAX_PREVIOUS_SOURCE_BYTES)
        deployments.new_hashes = self._count_new_hashes(pair)
        if new.code.adds_unused_upgrade(old.code):
            deployments.unused_upgrade = new.code.newest

        if pair.is_accepted or (pair.needs_downtime and not pair.is_automatic_switch):
            prefix = DOWNTIME_PREFIX if pair.needs_downtime else ""
            deployments.accepted_sources = _with_acceptance(deployments.accepted_sources, prefix + pair.source_hash)

        if old.code.id != new.code.id:
            deployments.earlier = _remembered(deployments.earlier, old.code.id)
            deployments.compatible = _remembered(deployments.compatible, old.code.id)
        if old.source.id:
            deployments.compatible_sources = _remembered(deployments.compatible_sources, old.source.id)
        if not pair.is_checked_step:
            deployments.compatible = []
            deployments.compatible_sources = []
        self._update_policy()

    def _count_new_hashes(self, pair: Pair) -> dict[str, int]:
        step = pair.mine.step
        if step is None or self.has_run_fingerprint:
            return {}

        counts = self._deployments.new_hashes
        if step.previous_source != pair.mine.source.id:
            return {name: counts[name] for name in step.changed if name in counts}
        return {name: counts.get(name, 0) + 1 for name in step.changed}

    def record_activation(self, version: int, index: int, *, has_failed: bool) -> None:
        deployments = self._deployments
        deployments.activations[version] = max(index, deployments.activations.get(version, 0))
        if not has_failed:
            self.record_state(version)
        elif version > deployments.version:
            deployments.has_failed_activation = True


def _run_of(release: Release, until: int | None) -> _Run:
    return _Run(
        release.code, {}, release.source.within(_MAX_RUN_SOURCE_BYTES), release.id, release.stable_code, until=until
    )


def _remembered(items: list[str], item: str) -> list[str]:
    others = [one for one in items if one != item]
    return [*others, item][-_MAX_REMEMBERED:]


def _with_acceptance(accepted: list[str], accept_code: str) -> list[str]:
    """A pair is accepted either with or without downtime, whichever the user said last."""
    pair_hash = accept_code.removeprefix(DOWNTIME_PREFIX)
    return _remembered([one for one in accepted if not one.endswith(pair_hash)], accept_code)


def _write(path: Path, data: bytes) -> None:
    temporary = path.with_suffix(".new")
    with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
