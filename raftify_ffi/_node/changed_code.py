"""Reports log entries that are replayed by changed code, and members that run different code (S29, changed code).

The file `code.json` in the node's directory records which code has applied which part of the log. It is only a safeguard:
if it is missing or damaged, the node starts and reports nothing about its replay.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from .._errors import RaftError
from .._ffi.logs import NodeLog
from .._replicated.machine import Machine
from .._replicated.versions.fingerprint import Fingerprint, fingerprint_of
from .._util.escape import escape
from .requests import NodeCalls

_FILE_NAME: Final = "code.json"
_POLL_INTERVAL_S: Final = 0.25
#: The engine's limit on a fingerprint, which is enough for about 250 commands.
_MAX_ANNOUNCED_BYTES: Final = 16 << 10
_MAX_NAMED_COMMANDS: Final = 5


class _Run(msgspec.Struct):
    """The code that has applied the entries after those of the previous run."""

    code: Fingerprint
    #: The last index that it may have applied. None if it is running or has crashed.
    until: int | None = None


class _History(msgspec.Struct):
    runs: list[_Run] = []
    #: Whether earlier runs are those of an archived cluster. The node then restores a snapshot of its own replay.
    is_restored: bool = False


def record_archived_code(directory: str, runs: Iterable[tuple[str, int]]) -> None:
    """Tells the node of a restored directory which code applied its log, as fingerprints with their last indexes."""
    history = _History(is_restored=True)
    for text, until in runs:
        with suppress(msgspec.MsgspecError):  # it is empty, or from an application in another language
            history.runs.append(_Run(msgspec.json.decode(text, type=Fingerprint), until))
    if history.runs:
        _write(Path(directory, _FILE_NAME), msgspec.json.encode(history))


def _write(path: Path, data: bytes) -> None:
    temporary = path.with_suffix(".new")
    with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)


class CodeWatch:
    """Compares one node's code with the code that ran here before, and with that of the other members."""

    def __init__(self, node_id: int, machine: Machine, directory: Path) -> None:
        self._node_id, self._machine, self._file = node_id, machine, directory / _FILE_NAME
        self._history, self._saved = _History(), b""
        #: The last index that this code may have applied before this start.
        self._applied_before = 0
        #: For each changed command that was replayed: its first index, and whether the change is expected.
        self._replayed: dict[str, tuple[int, bool]] = {}
        self._changes: dict[tuple[int, int], dict[str, bool]] = {}
        self._reported = {"code_error": "", "code_notice": ""}
        self._logged: set[str] = set()
        self._node: NodeCalls | None = None
        try:
            self._code = fingerprint_of(machine.declared)
        except Exception as error:  # it inspects arbitrary objects, and must not keep the node from starting
            self._code = Fingerprint("", [])
            self._log(logging.WARNING, f"cannot inspect the commands, so changes to them will go unnoticed: {error!r}")
        self._announced = self._code.within(_MAX_ANNOUNCED_BYTES)

    @property
    def has_rewritten_history(self) -> bool:
        return not all(expected for _, expected in self._replayed.values())

    def _differs(self, other: Fingerprint) -> bool:
        versions = self._machine.declared
        return other != self._code and any(self._code.changes(other, version) for version in versions)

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

    def begin(self, node: NodeCalls, held_index: int, snapshot_index: int) -> None:
        """Records that this code applies the log from now on. Called before the first command is applied."""
        if not self._code.classes:
            return
        self._node, history = node, self._history
        for run in history.runs:
            run.until = held_index if run.until is None else min(run.until, held_index)
        if history.runs and not self._differs(history.runs[-1].code):
            last = history.runs.pop()
            self._applied_before = last.until or 0
            if last.code != self._code:  # such as by a new command, or by losing its source
                history.runs.append(last)
        history.runs = [run for run in history.runs if (run.until or 0) > snapshot_index]
        history.is_restored &= bool(history.runs)
        self._machine.watch_replay(max((run.until or 0 for run in history.runs), default=0), self._on_replay)
        history.runs.append(_Run(self._code))
        self._save()

    def end(self, last_index: int) -> None:
        """Records the last index that this code has applied. Otherwise the whole log counts."""
        if self._node is not None:
            self._history.runs[-1].until = max(last_index, self._applied_before)
            self._save()

    def _save(self) -> None:
        if (data := msgspec.json.encode(self._history)) == self._saved:
            return
        self._saved = data
        try:
            _write(self._file, data)
        except OSError as error:
            self._log(logging.WARNING, f"cannot write {self._file}, so a change of the code may go unnoticed: {error}")

    # ---- reports -----------------------------------------------------------------------------------------------------

    def _on_replay(self, name: str | None, index: int) -> None:
        """Checks a command that earlier code may have applied. None means that a snapshot has replaced the state."""
        if name is None:
            if not self._history.is_restored:
                self._replayed.clear()
            return
        version = self._machine.interface.version
        number, run = next((n, run) for n, run in enumerate(self._history.runs) if index <= (run.until or 0))
        if (number, version) not in self._changes:
            self._changes[number, version] = self._code.changes(run.code, version)
        for changed, expected in self._changes[number, version].items():
            is_affected = changed == name or changed.startswith("the default of")
            if is_affected and changed not in self._replayed:
                self._replayed[changed] = index, expected
                self._report()

    async def watch(self) -> None:
        """Keeps the reports up to date until it is cancelled."""
        while self._node is not None:
            self._report()
            await asyncio.sleep(_POLL_INTERVAL_S)

    def _report(self) -> None:
        assert self._node is not None
        with suppress(RaftError):  # the node has stopped
            others = json.loads(self._node.status_text()).get("other_code", {})
            for setting, expected in (("code_error", False), ("code_notice", True)):
                texts = [text for text in (self._replay_text(expected), self._members_text(others, expected)) if text]
                if (text := ". ".join(texts)) != self._reported[setting]:
                    self._reported[setting] = text
                    for one in texts:
                        self._log(logging.WARNING if expected else logging.ERROR, one)
                    self._node.change_setting(setting, text)

    def _replay_text(self, expected: bool) -> str:
        found = {name: index for name, (index, is_expected) in self._replayed.items() if is_expected == expected}
        if not found:
            return ""
        text = (
            f"the code of {_listed(list(found))} has changed, and no snapshot covers the entries that the previous code "
            f"applied, so the new code replays them from index {min(found.values())}"
        )
        if expected:
            return f"{text}; this is safe if the change only concerns what the new version adds"
        undo = "restore the archive again, " * self._history.is_restored + "start the previous code"
        return (
            f"{text}. The state may differ from what was acknowledged. To undo this, {undo} and stop it gracefully before "
            "you deploy. To keep the new state, take a snapshot and restart the node"
        )

    def _members_text(self, others: dict[str, str], expected: bool) -> str:
        version = self._machine.interface.version
        nodes, names = [], set()
        for node_id, text in others.items():
            with suppress(msgspec.MsgspecError):  # it is from an application in another language
                theirs = msgspec.json.decode(text, type=Fingerprint)
                # Both will run the next version too, as soon as it is activated.
                changes: dict[str, bool] = {}
                for mine in (self._announced, self._code):
                    changes |= mine.changes(theirs, version + 1) | mine.changes(theirs, version)
                if found := {name for name, is_expected in changes.items() if is_expected == expected}:
                    nodes.append(node_id)
                    names |= found
        if not nodes:
            return ""
        text = (
            f"the code of {_listed(sorted(names))} differs from that on node{'s' * (len(nodes) > 1)} {', '.join(nodes)}"
        )
        if expected:
            return f"{text}; this is expected during an upgrade, if the change only concerns what the new version adds"
        return (
            f"{text}, so the states can diverge. Run the same code on all members. To change a command in a running "
            "cluster, declare a new version and use `@command(changed=…)`"
        )

    def _log(self, level: int, text: str) -> None:
        if text not in self._logged:
            self._logged.add(text)
            NodeLog(self._node_id).log(level, text)


def _listed(names: list[str]) -> str:
    more = len(names) - _MAX_NAMED_COMMANDS
    return escape(", ".join(name[:100] for name in names[:_MAX_NAMED_COMMANDS])) + (f" and {more} more" * (more > 0))
