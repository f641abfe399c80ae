"""Connects a node to the checks of its release in `_checks/releases/` (S29, changed code)."""

import asyncio
import dataclasses
import logging
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from ..._apply.faults import LocalFault
from ..._bridge.stored_version import stored_version
from ..._checks.releases.cluster_check import ClusterView, Outcome
from ..._checks.releases.comparison import unused_upgrade
from ..._checks.releases.hashing.fingerprint import fingerprint_of
from ..._checks.releases.policy import Action, listed_commands
from ..._checks.releases.record import Record, read_record
from ..._checks.releases.refusals import (
    check_directory,
    check_row_defaults,
    conflict_with_member,
    contested_entries,
    needs_only_downtime,
)
from ..._checks.releases.release import Announcement, Release, Start, release_of
from ..._checks.releases.reports import (
    MemberDifferences,
    ReplayedChanges,
    members_text,
    uninspectable_text,
    waiting_text,
)
from ..._checks.releases.source_reader import source_digests_of
from ..._checks.releases.switches import Switch, applied_by_others, switched_until
from ..._classes.definition.datastore_hints import Benefit, with_hint
from ..._classes.definition.interface import Interface
from ..._classes.host.code_checks import CodeChecks
from ..._errors import RaftError
from ..._ffi.logs import NodeLog
from ..._ffi.node_status import NativeStatus
from ..._machine.base import Machine
from ..._model.config import Config, DefaultPolicy
from ..._util.threads import in_thread
from ..running import RunningNode
from .development_advice import with_development_advice
from .logged_commands import has_uncovered_commands

POLL_INTERVAL_S: Final = 0.25
_LEADER_POLL_INTERVAL_S: Final = 0.01
_RECORD_CHECK_INTERVAL_S: Final = 5.0
#: The engine replaces this index by the end of its log.
_END_OF_LOG: Final = 1 << 62


async def open_code_watch(node_id: int, machine: Machine, directory: Path, config: Config) -> CodeWatch | None:
    """Returns None if the application has no commands of its own. Called before the engine opens the directory.

    Raises `WrongDirectory` if this release must not follow the last one.
    """
    failures: dict[str, Exception] = {}
    reached_files: dict[str, str] = {}
    code = fingerprint_of(machine.declared, failures, reached_files)
    if not code.classes:
        return None

    contents = read_record(directory)
    source = await in_thread(lambda: source_digests_of(machine.declared, contents.last_source, reached_files))
    release = release_of(machine.declared, code, source)

    # Without the source, as in a notebook, nothing tells an edit from another environment.
    is_strict = not isinstance(config.changed_code, DefaultPolicy)
    refuses = config.changed_code == "refuse" and (is_strict or bool(source.id))
    accept_code = config.accept_code or ""
    record = Record(directory, contents, release, refuses=refuses, accept_code=accept_code, is_strict=is_strict)
    if refuses:
        await _check_start(node_id, machine, directory, record)

    watch = CodeWatch(node_id, machine, record)
    if failures:
        watch.set_report("inspection", uninspectable_text(failures), is_error=False)
    return watch


async def _check_start(node_id: int, machine: Machine, directory: Path, record: Record) -> None:
    """Unmarked edits become a deployment with downtime if they would replay nothing. Raises `WrongDirectory`."""
    stored = await in_thread(lambda: stored_version(machine, str(directory)))
    if needs_only_downtime(record, stored.number, stored.snapshot_index):
        would_replay = await in_thread(
            lambda: has_uncovered_commands(directory, stored.snapshot_index, record.own_until)
        )
        if not would_replay:
            record.switch_automatically()

    with with_development_advice(directory):
        check_directory(record, stored.number, stored.hash, stored.snapshot_index, _newest(machine))

    pair = None if record.last is None else record.policy.pair(record.last)
    if pair is not None and pair.needs_downtime:
        record.note_switch(stored.snapshot_index)
        text = (
            "this release changes commands without a marker, so it serves only if no member runs the previous one. %s"
        )
        NodeLog(node_id).info(text, pair.edits_text())


def _newest(machine: Machine) -> Interface:
    return machine.declared[max(machine.declared)]


class CodeWatch(CodeChecks):
    """Compares one node's release with those that ran here before, and with those of the other members."""

    def __init__(self, node_id: int, machine: Machine, record: Record) -> None:
        self._node_id = node_id
        self._machine = machine
        self._node: RunningNode | None = None

        self.record = record
        self.directory = record.file.parent
        self.policy = record.policy
        self.release = record.policy.release
        self._announcement = Announcement(self.release, record.start, record.switches)
        self._announced = self._announcement.encode(self.policy.accept_code)

        #: Whether another member's release is the reason for `needs_cluster`.
        self.waits_for_member = False
        self.replayed = ReplayedChanges(record)

        #: The parts of the status's texts, by their keys and by whether they are errors.
        self._reports: dict[tuple[str, bool], str] = {}
        self._published = {False: "", True: ""}
        self._logged: set[str] = set()

    # ---- the node's life ---------------------------------------------------------------------------------------------

    def settings(self) -> dict[str, object]:
        """Returns the engine's settings."""
        # Any start may bring new code, because no hash sees every change (S41, graceful stop).
        until = self.record.last_applied_index
        previous = self.record.previous
        return {
            "code": self._announced,
            "code_changed_at": _END_OF_LOG if until is None else until,
            "code_id": int(self.release.id, 16),
            "code_edits": "" if previous is None else self.policy.pair(previous).edits_text(),
            "canary": self.policy.holds_back_canary,
        }

    def begin(self, node: RunningNode, held_index: int, snapshot_index: int) -> None:
        """Called when the engine has opened the directory, before anything is applied."""
        self._node = node
        self.record.begin_run(held_index, snapshot_index)
        self.needs_cluster = self.record.needs_comparison
        self.replays_until = self.record.replays_until
        self._save()

    def poll(self) -> None:
        """Brings the reports up to date. Raises `WrongDirectory` if the node must stop."""
        if self.needs_cluster and self._machine.has_begun:
            self._compare_once_led(self._machine.interface.version)
        self._report_changes()

    async def keep_record(self) -> None:
        """Writes the record again whenever it is lost, until this is cancelled (S51, own files)."""
        while True:
            await asyncio.sleep(_RECORD_CHECK_INTERVAL_S)
            try:
                is_lost = await in_thread(self.record.is_lost)
            except RuntimeError:  # no thread can be started now
                continue
            if is_lost:
                self.record.mark_unsaved()
                self._save()

    def end(self, last_index: int) -> None:
        """Called with the last index that this release has applied, if that is known."""
        if self._node is not None:
            self.record.end_run(last_index)
            self._save()

    def _save(self) -> None:
        try:
            self.record.save()
        except OSError as error:
            text = f"cannot write {self.record.file}, so a change of the code may go unnoticed: {error}"
            self._log(logging.WARNING, text)

    # ---- the members -------------------------------------------------------------------------------------------------

    def _status(self) -> NativeStatus | None:
        """Returns the engine's status, or None once the node has stopped."""
        assert self._node is not None
        with suppress(RaftError):
            return self._node.native.status()
        return None

    def members(self, status: NativeStatus) -> dict[int, Release]:
        """Returns the releases of the other members that are connected."""
        return {member: one.release for member, one in self._announcements(status).items()}

    def may_be_canary(self) -> bool:
        """Returns whether this release is not known to run on a majority (S48)."""
        status = self._status() if self.policy.holds_back_canary else None
        if status is None:
            return False

        members = self.members(status) | {self._node_id: self.release}
        alike = {member for member, release in members.items() if release.id == self.release.id}
        return len(alike.intersection(status.voters)) <= len(status.voters) // 2

    def replay_awaits_leader(self) -> bool:
        """Returns whether the node has no record, and cannot replay its log until other voters have started."""
        status = self._status() if self.record.has_unattributed_entries else None
        return status is not None and status.leader_id is None and set(status.voters) != {self._node_id}

    def _announcements(self, status: NativeStatus) -> dict[int, Announcement]:
        connected = [member for member, peer in status.peers.items() if peer.connected]
        announcements = dict.fromkeys(connected, self._announcement)

        for member, text in status.other_code.items():
            other = Announcement.decode(text)
            if other is not None:
                announcements[member] = replace(other, release=self.record.with_known_source(other.release))
        return announcements

    async def check_cluster(self, version: int, index: int) -> None:
        if self.record.is_own_entry(index):
            self._compare_once_led(version)  # a leader may have replaced the entry
        else:
            await self._wait_for_comparison(version)

    async def check_snapshot(self, version: int) -> None:
        if self.record.has_no_own_state:
            await self._wait_for_comparison(version)

    async def _wait_for_comparison(self, version: int) -> None:
        assert self._node is not None and self._node.applier is not None
        while self.needs_cluster:
            status = self._status()
            if status is None or self._node.applier.has_ended:
                raise LocalFault("the node was stopped before it could compare its release with the cluster's")

            self._compare_with_cluster(status, version)
            if self.needs_cluster:
                await asyncio.sleep(POLL_INTERVAL_S if self.waits_for_member else _LEADER_POLL_INTERVAL_S)

    def _compare_once_led(self, version: int) -> None:
        """Until there is a leader, the node may know only the members of its snapshot."""
        status = self._status()
        if status is not None and status.leader_id is not None:
            self._compare_with_cluster(status, version)

    def _compare_with_cluster(self, status: NativeStatus, version: int) -> None:
        """Clears `needs_cluster` or raises `WrongDirectory`, unless the node must wait."""
        start = self.record.start
        active = max(version, status.versions.in_force)
        starts: dict[int, Start] = {self._node_id: start}
        conflicts = {}
        announcements = self._announcements(status)
        for member, other in announcements.items():
            starts[member] = other.start
            if other.release.id == self.release.id:
                continue
            conflict = conflict_with_member(self.policy.pair(other.release), member, start, version, active)
            if conflict is not None:
                conflicts[member] = conflict

        view = ClusterView(
            self._node_id,
            status.leader_id,
            set(status.voters),
            set(status.learners),
            starts,
            set(conflicts),
            self.record.refused_by,
        )
        outcome, cause = view.decide()
        if outcome is Outcome.REFUSE:
            assert cause is not None
            self.record.fail_comparison(cause)
            self.record.record_contest(announcements[cause].release, None)
            self._save()
            raise conflicts[cause]

        # A node that waits still stores entries, so a member on the replaced release can commit and apply them.
        for member in conflicts:
            if self.policy.pair(announcements[member].release).needs_downtime:
                self.record.record_contest(announcements[member].release, status.last_index)
                self._save()

        if outcome is Outcome.PASS:
            histories = [one.switches for one in announcements.values()]
            self._check_stored_entries(status, histories, version, active)
            self.record.adopt_switches(histories)

        self.waits_for_member = cause is not None
        text = "" if cause is None else waiting_text(cause, is_connected=cause in starts)
        self.set_report("comparison", text, is_error=True)
        if outcome is Outcome.PASS:
            self.record.pass_comparison()
            self._save()
            self.needs_cluster = False

    def _check_stored_entries(
        self, status: NativeStatus, histories: list[list[Switch]], version: int, active: int
    ) -> None:
        """Raises `WrongDirectory` if the node would apply commands that a conflicting release has applied elsewhere."""
        if any(status.last_index < switched_until(switches) for switches in histories):
            return  # the leader sends its snapshot instead of the missing entries (S41, graceful stop)

        ranges = {one for switches in histories for one in applied_by_others(switches, self.release.id)}
        contested = self.record.contested
        if contested is not None and contested.id != self.release.id:
            pair = self.policy.pair(self.record.with_known_source(contested))
            if pair.needs_downtime or pair.obstacles_to_rejoining(version, active):
                ranges.add((0, contested.until or 0))

        settled = max(status.snapshot_index, self.record.own_until or 0)
        for after, until in sorted(ranges):
            if has_uncovered_commands(self.directory, max(after, settled), until):
                raise contested_entries(until)

    # ---- the machine's other checks ----------------------------------------------------------------------------------

    def check_state(self, interface: Interface, head: dict[str, Any]) -> None:
        if self.record.last is not None:
            check_row_defaults(self.policy.pair(self.record.last), interface, head)
        self.record.record_state(interface.version)
        self._save()

    def record_restore(self) -> None:
        if not self.record.is_restored:
            self.replayed.clear()

    def check_replay(self, name: str, index: int) -> None:
        if self.replayed.add_command(name, self._machine.interface.version, index):
            self._report_changes()

    def check_activation(self, version: int, index: int) -> None:
        self.replayed.add_activation(version, index)
        self._report_changes()

    def record_activation(self, version: int, index: int, *, has_failed: bool) -> None:
        self.record.record_activation(version, index, has_failed=has_failed)
        self._save()
        if self.policy.refuses:
            self._machine.snapshot_is_due.set()  # so that later releases are free to change what the activation ran

    def obstacle_to(self, version: int) -> str:
        declared = self._machine.declared
        is_migration = declared[version].cls is not declared[version - 1].cls
        if version == self.record.unused_upgrade and self.release.code.has_upgrade() and not is_migration:
            return str(unused_upgrade(declared[version].name, version))

        status = self._status()
        if status is None:
            return ""
        for member, other in self.members(status).items():
            if names := self.policy.pair(other).obstacles_to(version):
                return (
                    f"the code of {listed_commands(names)} differs between nodes {self._node_id} and {member}; run "
                    "the same release on every member"
                )
        return ""

    # ---- reports -----------------------------------------------------------------------------------------------------

    def _report_changes(self) -> None:
        status = self._status()
        if status is None:
            return

        others = {member: one for member, one in self.members(status).items() if one.id != self.release.id}
        changes = {member: self._changes_of(other) for member, other in others.items()}
        self.set_report("environment", self.replayed.environment_text(), is_error=True)
        for action in (Action.REPORT, Action.NOTICE):
            is_error = action is Action.REPORT
            self.set_report("replayed commands", self.replayed.text(action), is_error=is_error)
            self.set_report("members", members_text(changes, action), is_error=is_error)

    def _changes_of(self, other: Release) -> MemberDifferences:
        # Only the announcement has a hash for the commands that do not fit into it.
        announced = Announcement.decode(self._announced)
        assert announced is not None
        as_announced = dataclasses.replace(self.policy, release=self.record.with_known_source(announced.release))

        machine = self._machine
        actions: dict[str, Action] = {}
        for policy in (as_announced, self.policy):
            pair = policy.pair(other)
            actions |= pair.beside_member(machine.interface.version, activates_itself=machine.facts.activates_versions)
        return MemberDifferences(pair, actions)

    def set_report(self, key: str, text: str, *, is_error: bool) -> None:
        """Sets one part of the status's error or notice, and logs it once. An empty text removes it."""
        self._reports[key, is_error] = text
        if text and is_error:  # the status has only what to do now
            self._log(logging.ERROR, with_hint(text, Benefit.EDITS, _newest(self._machine)))
        elif text:
            self._log(logging.WARNING, text)

        whole = ". ".join(part for (_, kind), part in self._reports.items() if part and kind == is_error)
        if self._node is not None and whole != self._published[is_error]:
            self._published[is_error] = whole
            with suppress(RaftError):  # the node has stopped
                self._node.native.report_changed_code(whole, is_error=is_error)

    def _log(self, level: int, text: str) -> None:
        if text not in self._logged:
            self._logged.add(text)
            NodeLog(self._node_id).log(level, text)
