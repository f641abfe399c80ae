"""Reports log entries that are replayed by changed code, and members that run different code (S29, changed code).

The file `code.json` in the node's directory records which code has applied which part of the log. It is only a safeguard:
if it is missing or damaged, the node starts and reports nothing about its replay. With `changed_code="refuse"`, a node without
a record and without entries compares its code with the leader's before it applies anything.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from .._apply.faults import LocalFault
from .._bridge.stored_version import stored_version
from .._errors import RaftError, WrongDirectory
from .._ffi.logs import NodeLog
from .._ffi.node_status import NativeStatus
from .._model.config import Config
from .._replicated.api.classes import Interface
from .._replicated.api.nodes import (
    DEFAULT_PREFIX,
    Fingerprint,
    Machine,
    Release,
    fingerprint_of,
    hook_name,
    needs_carry_over,
    release_of,
    shown_name,
    unused_upgrade,
)
from .._replicated.formats import CARRY_OVER_FORMAT
from .._util.escape import escape
from .._util.threads import in_thread
from .release_gate import Deployments, ReleaseGate
from .running import RunningNode

_FILE_NAME: Final = "code.json"
_POLL_INTERVAL_S: Final = 0.25
_LEADER_POLL_INTERVAL_S: Final = 0.01
#: The engine's limit on a fingerprint, which is enough for about 250 commands.
_MAX_ANNOUNCED_BYTES: Final = 16 << 10
_MAX_NAMED_COMMANDS: Final = 5
#: The last index of a new initial member's log.
_FOUNDING_INDEX: Final = 1


class _Run(msgspec.Struct):
    """The code that has applied the entries after those of the previous run."""

    code: Fingerprint
    #: The last index that it may have applied. None if it is running or has crashed.
    until: int | None = None


class _History(msgspec.Struct):
    runs: list[_Run] = []
    #: Whether earlier runs belong to an archived or lost cluster. The node then restores a snapshot of its own replay.
    is_restored: bool = False
    #: Whether the directory had no entries, and no release has passed the comparison with the leader's since.
    awaits_comparison: bool = False
    #: Whether it had a snapshot at that time, as after a restored backup.
    began_with_snapshot: bool = False
    #: The member whose code differed in that comparison, by the id of the release that was refused.
    refused_by: dict[str, int] = {}
    deployments: Deployments = msgspec.field(default_factory=Deployments)


class _Replay(NamedTuple):
    """The first entry of a changed command that was replayed."""

    at: int
    is_expected: bool
    #: The code that applied it before.
    code: Fingerprint


def record_archived_code(directory: str, runs: Iterable[tuple[str, int]]) -> None:
    """Tells the node of a restored directory which code applied its log, as fingerprints with their last indexes."""
    history = _History(is_restored=True)
    for text, until in runs:
        with suppress(msgspec.MsgspecError):  # it is empty, or from an application in another language
            history.runs.append(_Run(msgspec.json.decode(text, type=Fingerprint), until))
    if history.runs:
        _write(Path(directory, _FILE_NAME), msgspec.json.encode(history))


def record_recovered_code(directory: str, sources: Iterable[str]) -> None:
    """Gives a recovered directory the record of the first source that has one. A new node may have a log, but no record."""
    for source in sources:
        file = next(Path(source).glob(f"node-*/{_FILE_NAME}"), Path(source, _FILE_NAME))  # it may be a `log_dir`
        try:
            history = msgspec.json.decode(file.read_bytes(), type=_History)
        except (OSError, msgspec.MsgspecError):
            continue
        if history.runs:
            history.is_restored = True
            _write(Path(directory, _FILE_NAME), msgspec.json.encode(history))
            return


def _write(path: Path, data: bytes) -> None:
    temporary = path.with_suffix(".new")
    with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)


class CodeWatch:
    """Compares one node's code with the code that ran here before, and with that of the other members.

    It implements the machine's `CodeChecks`.
    """

    #: Exists after `check_release`, if the application has commands of its own.
    _gate: ReleaseGate

    def __init__(
        self, node_id: int, machine: Machine, directory: Path, config: Config, stop: Callable[[Exception], None]
    ) -> None:
        self._config = config
        self._stop = stop
        #: Whether the node has no earlier release to compare with, and has yet to compare with the leader's.
        self.needs_cluster = False
        #: The last index that an earlier run may have applied with different code.
        self.replays_until = 0
        #: Whether an earlier start ended before it passed that comparison.
        self._repeats_comparison = False
        self._node_id, self._machine, self._file = node_id, machine, directory / _FILE_NAME
        self._history, self._saved = _History(), b""
        #: The last index that this code may have applied before this start.
        self._applied_before = 0
        self._replayed: dict[str, _Replay] = {}
        self._changes: dict[tuple[int, int], dict[str, bool]] = {}
        #: The text in the status, by whether the change that it describes is expected.
        self._reported = {False: "", True: ""}
        self._logged: set[str] = set()
        self._node: RunningNode | None = None
        try:
            self._code = fingerprint_of(machine.declared)
        except Exception as error:  # it inspects arbitrary objects, and must not keep the node from starting
            self._code = Fingerprint("", [])
            self._log(logging.WARNING, f"cannot inspect the commands, so changes to them will go unnoticed: {error!r}")
        self._announced = msgspec.structs.replace(self._code, accepted=config.accept_code or "").within(
            _MAX_ANNOUNCED_BYTES
        )

    @property
    def has_rewritten_history(self) -> bool:
        return not all(one.is_expected for one in self._replayed.values())

    def _differs(self, other: Fingerprint) -> bool:
        versions = self._machine.declared
        return other != self._code and any(
            self._code.changes(other, version) or self._code.activation_changes(other, version) for version in versions
        )

    # ---- the record on disk ------------------------------------------------------------------------------------------

    def settings(self) -> dict[str, object]:
        """Reads the record, and returns the engine's settings. Called before the node is opened."""
        if not self._code.classes:
            return {}
        with suppress(OSError, msgspec.MsgspecError):
            self._saved = self._file.read_bytes()
            self._history = msgspec.json.decode(self._saved, type=_History)
        # Any start may bring new code, because the fingerprint cannot see every change (S41, graceful stop). If the
        # index is unknown, the engine uses the end of the log.
        until = self._history.runs[-1].until if self._history.runs else None
        changed_at = 1 << 62 if until is None else until
        return {"code": msgspec.json.encode(self._announced).decode(), "code_changed_at": changed_at}

    def begin(self, node: RunningNode, held_index: int, snapshot_index: int) -> None:
        """Records that this code applies the log from now on. Called before the first command is applied."""
        if not self._code.classes:
            return
        self._node, history = node, self._history
        # A recovered directory may lack a record too, but its cluster elects no leader before it has applied the log.
        began_empty = history.awaits_comparison or held_index <= max(snapshot_index, _FOUNDING_INDEX)
        self.needs_cluster = self._gate.refuses and began_empty and history.deployments.last is None
        self._repeats_comparison = history.awaits_comparison
        if self.needs_cluster and not self._repeats_comparison:
            history.began_with_snapshot = snapshot_index > _FOUNDING_INDEX
        history.awaits_comparison = False

        for run in history.runs:
            run.until = held_index if run.until is None else min(run.until, held_index)
        if history.runs and not self._differs(history.runs[-1].code):
            last = history.runs.pop()
            self._applied_before = last.until or 0
            if last.code != self._code:  # such as by a new command, or by losing its source
                history.runs.append(last)
        history.runs = [run for run in history.runs if (run.until or 0) > snapshot_index]
        history.is_restored &= bool(history.runs)
        self.replays_until = max((run.until or 0 for run in history.runs), default=0)
        history.runs.append(_Run(self._code))
        self._save()

    async def check_release(self) -> None:
        """Raises `WrongDirectory` if this release must not follow the last one. Called after `settings`."""
        if not self._code.classes:
            return
        record = self._history.deployments
        if record.last is None and self._history.runs and not record.is_kept:
            record.last = Release(self._history.runs[-1].code)
        record.is_kept = True

        self._gate = ReleaseGate(release_of(self._machine.declared, self._code), self._config, record)
        self._machine.code_checks = self
        if self._gate.refuses:
            self._gate.check_directory(await in_thread(lambda: stored_version(self._machine, str(self._file.parent))))

    def end(self, last_index: int) -> None:
        """Records the last index that this code has applied. Otherwise the whole log counts."""
        if self._node is not None:
            self._history.runs[-1].until = max(last_index, self._applied_before)
            self._save()

    def _save(self) -> None:
        history = self._history
        if self.needs_cluster:
            history = _History(
                awaits_comparison=True, began_with_snapshot=history.began_with_snapshot, refused_by=history.refused_by
            )
        if (data := msgspec.json.encode(history)) == self._saved:
            return
        self._saved = data
        try:
            _write(self._file, data)
        except OSError as error:
            self._log(logging.WARNING, f"cannot write {self._file}, so a change of the code may go unnoticed: {error}")

    # ---- the machine's checks ----------------------------------------------------------------------------------------

    async def check_cluster(self, version: int) -> None:
        """Waits until this code has been compared with the leader's. The node's next entry has this version."""
        while self.needs_cluster and not self._compare_with_leader(version):
            assert self._node is not None and self._node.applier is not None
            if self._node.applier.has_ended:
                raise LocalFault("the node was stopped before it could compare its code with the leader's")
            await asyncio.sleep(_LEADER_POLL_INTERVAL_S)

    async def check_snapshot(self, version: int) -> None:
        """Like `check_cluster`, before a snapshot is installed. The nodes of a restored backup must start without a leader."""
        if not self._history.began_with_snapshot:
            await self.check_cluster(version)

    def _compare_with_leader(self, version: int) -> bool:
        """Returns False if the code to compare with is not known yet."""
        status = self._status()
        if status is None or (leader := status.leader_id) is None:
            return False
        connected = {self._node_id, *(node_id for node_id, peer in status.peers.items() if peer.connected)}
        if leader not in connected:
            return False

        # Nodes that were refused may have stored enough of the log to win an election, even among themselves.
        compares_with_all = leader == self._node_id and self._repeats_comparison
        refuser = self._history.refused_by.get(self._code.id)
        active = max(version, status.versions.in_force)
        for node_id, theirs in _others_in(status).items():
            if node_id in (leader, refuser) or compares_with_all:
                try:
                    self._gate.check_member(node_id, theirs, active, range(version + 1, active + 1))
                except WrongDirectory:
                    self._history.refused_by[self._code.id] = node_id
                    self._save()
                    raise

        if refuser in (*status.voters, *status.learners) and refuser not in connected:
            self._log(
                logging.WARNING,
                f"waiting to compare this release with the one on node {refuser}, from which it differed at an earlier "
                "start; start that node or remove it, or run its release here",
            )
            return False

        self._history.refused_by.clear()
        self.needs_cluster = False
        self._save()
        return True

    def check_state(self, interface: Interface, head: dict[str, Any]) -> None:
        self._gate.check_row_defaults(interface, head)
        self._gate.record_state(interface.version)
        self._save()

    def check_activation(self, version: int, index: int) -> None:
        if (run := next((run for run in self._history.runs if index <= (run.until or 0)), None)) is not None:
            for name in self._code.activation_changes(run.code, version):
                self._note_replay(name, _Replay(index, self._gate.is_accepted(run.code), run.code))

    def record_activation(self, version: int, index: int, *, has_failed: bool) -> None:
        self._gate.record_activation(version, index, has_failed=has_failed)
        self._save()
        if self._gate.refuses:
            self._machine.snapshot_is_due.set()  # so that later releases are free to change what the activation ran

    def obstacle_to(self, version: int) -> str:
        declared = self._machine.declared
        is_migration = declared[version].cls is not declared[version - 1].cls
        if version == self._history.deployments.unused_upgrade and self._code.has_upgrade() and not is_migration:
            return str(unused_upgrade(declared[version].name, version))

        if (status := self._status()) is None:
            return ""
        for node_id, theirs in _others_in(status).items():
            names = self._code.activation_changes(theirs, version)
            if self._gate.refuses:
                names += [name for name, is_expected in self._code.changes(theirs, version).items() if not is_expected]
            else:
                names = [name for name in names if name.endswith(hook_name(version))]
            if names and not self._gate.is_accepted(theirs):
                return (
                    f"the code of {_listed(names)} differs between nodes {self._node_id} and {node_id}; run the same "
                    "release on every member"
                )

        older = [node_id for node_id, format in status.format.supported.items() if format < CARRY_OVER_FORMAT]
        if older and needs_carry_over(declared[version - 1], declared[version]):
            return f"node {older[0]} cannot carry over the fields that this migration keeps; upgrade raftify_ffi there"
        return ""

    def _status(self) -> NativeStatus | None:
        """Returns the engine's status, or None once the node has stopped."""
        assert self._node is not None
        with suppress(RaftError):
            return self._node.native.status()
        return None

    # ---- reports -----------------------------------------------------------------------------------------------------

    def record_restore(self) -> None:
        if not self._history.is_restored:
            self._replayed.clear()

    def check_replay(self, name: str, index: int) -> None:
        """Checks a command that earlier code may have applied."""
        version = self._machine.interface.version
        number, run = next((n, run) for n, run in enumerate(self._history.runs) if index <= (run.until or 0))
        if (number, version) not in self._changes:
            changes = self._code.changes(run.code, version)
            if self._gate.needs_downtime(run.code):
                changes |= dict.fromkeys(self._code.unmarked(run.code, version, may_be_older=False), False)
            self._changes[number, version] = changes
        for changed, expected in self._changes[number, version].items():
            if changed == name or changed.startswith(DEFAULT_PREFIX):
                self._note_replay(changed, _Replay(index, expected or self._gate.is_compatible(run.code), run.code))

    def _note_replay(self, name: str, replay: _Replay) -> None:
        known = self._replayed.get(name)
        if known is not None and (replay.is_expected or not known.is_expected):
            return
        if self._gate.refuses and not replay.is_expected:
            raise WrongDirectory(
                f"the code of {_listed([name])} has changed since it applied the entry at index {replay.at}, and "
                'changed_code is "refuse"; start the release that applied it, and stop it gracefully. If the code behaves '
                f'as before, set accept_code="{self._code.pair_hash(replay.code)}" instead'
            )
        self._replayed[name] = replay
        self._report()

    async def watch(self) -> None:
        """Keeps the reports up to date until it is cancelled."""
        while self._node is not None:
            if self.needs_cluster and self._machine.has_begun:  # no command has followed a restored backup yet
                try:
                    self._compare_with_leader(self._machine.interface.version)
                except WrongDirectory as error:
                    return self._stop(error)
            self._report()
            await asyncio.sleep(_POLL_INTERVAL_S)

    def _report(self) -> None:
        assert self._node is not None
        with suppress(RaftError):  # the node has stopped
            others = _others_in(self._node.native.status())
            for expected in (False, True):
                texts = [text for text in (self._replay_text(expected), self._members_text(others, expected)) if text]
                if (text := ". ".join(texts)) != self._reported[expected]:
                    self._reported[expected] = text
                    for one in texts:
                        self._log(logging.WARNING if expected else logging.ERROR, one)
                    self._node.native.report_changed_code(text, is_error=not expected)

    def _replay_text(self, expected: bool) -> str:
        found = {name: one for name, one in self._replayed.items() if one.is_expected == expected}
        if not found:
            return ""
        first = min(found.values(), key=lambda one: one.at)
        text = (
            f"the code of {_listed(list(found))} has changed, and no snapshot covers the entries that the previous code "
            f"applied, so the new code replays them from index {first.at}"
        )
        if expected:
            return f"{text}; this is safe if the commands behave as before in the active version"

        accept = f'restart the node once with accept_code="{self._code.pair_hash(first.code)}"'
        if self._gate.has_rolled_back():
            return (
                f"{text}. This node was rolled back, so its state may differ from what the withdrawn release "
                f"acknowledged. To keep this state, {accept}, and compare the members with `raftify_cli verify`"
            )
        undo = (
            "restore the archive again (or repeat `recover`), " * self._history.is_restored + "start the previous code"
        )
        return (
            f"{text}. The state may differ from what was acknowledged. To undo this, {undo} and stop it gracefully before "
            f"you deploy. If the commands behave as before, or to keep the new state, {accept}"
        )

    def _changes_of(self, theirs: Fingerprint) -> dict[str, bool]:
        """Returns what differs from a member's code, each with whether that is expected."""
        version = self._machine.interface.version
        # Both will run the next version too, as soon as it is activated.
        changes = dict.fromkeys(self._code.activation_changes(theirs, version + 1), False)
        for mine in (self._announced, self._code):
            changes |= mine.changes(theirs, version + 1) | mine.changes(theirs, version)

        if self._gate.is_accepted(theirs):
            return dict.fromkeys(changes, True)
        if self._gate.refuses and not self._machine.activates_versions:  # `obstacle_to` delays the next version
            unmarked = {
                name
                for mine in (self._announced, self._code)
                for name in mine.unmarked(theirs, version, may_be_older=True)
            }
            return {name: is_expected or name not in unmarked for name, is_expected in changes.items()}
        return changes

    def _members_text(self, others: dict[int, Fingerprint], expected: bool) -> str:
        nodes, names = [], set()
        for node_id, theirs in others.items():
            if found := {name for name, is_expected in self._changes_of(theirs).items() if is_expected == expected}:
                nodes.append(node_id)
                names |= found
        if not nodes:
            return ""
        ids = ", ".join(map(str, nodes))
        text = f"the code of {_listed(sorted(names))} differs from that on node{'s' * (len(nodes) > 1)} {ids}"
        if expected:
            return f"{text}; this is expected during an upgrade, if the commands behave as before in the active version"
        return (
            f"{text}, so the states can diverge. Run the same code on all members. To change a command in a running "
            "cluster, declare a new version and use `@command(changed=…)`. If it behaves as before, deploy it with "
            f'accept_code="{self._code.pair_hash(others[nodes[0]])}"'
        )

    def _log(self, level: int, text: str) -> None:
        if text not in self._logged:
            self._logged.add(text)
            NodeLog(self._node_id).log(level, text)


def _others_in(status: NativeStatus) -> dict[int, Fingerprint]:
    """Returns the fingerprints of the connected members that differ from this node's, by id."""
    others = {}
    for node_id, text in status.other_code.items():
        with suppress(msgspec.MsgspecError):  # it is from an application in another language
            others[node_id] = msgspec.json.decode(text, type=Fingerprint)
    return others


def _listed(names: list[str]) -> str:
    shown = list(dict.fromkeys(map(shown_name, names)))
    more = len(shown) - _MAX_NAMED_COMMANDS
    return escape(", ".join(name[:100] for name in shown[:_MAX_NAMED_COMMANDS])) + (f" and {more} more" * (more > 0))
