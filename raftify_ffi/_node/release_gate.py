"""Decides whether this release of the application may follow the one that the node ran before (S29, changed code)."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Final

import msgspec

from .._bridge.stored_version import StoredVersion
from .._errors import WrongDirectory
from .._model.config import DOWNTIME_PREFIX, Config
from .._replicated.api.classes import Interface
from .._replicated.api.nodes import DEFAULT_PREFIX, Change, Comparison, Fingerprint, Release, listed

#: How many earlier releases, and accepted pairs of them, a node remembers.
_MAX_REMEMBERED: Final = 32


class Deployments(msgspec.Struct):
    """What a node remembers about the releases that it has run."""

    #: False in the record of an archive, or of a release up to 0.5.0. Its last run then stands for `last`.
    is_kept: bool = False
    #: The last release that could read the state. One that fails before that does not count.
    last: Release | None = None
    #: The newest version that the state has had, or 0 if it is unknown, and whether the next one failed to activate.
    version: int = 0
    has_failed_activation: bool = False
    #: The index of the last attempt to activate each version.
    activations: dict[int, int] = {}
    #: The values that `accept_code` has had. A rollback needs them, because it usually reverts the settings too.
    accepted: list[str] = []
    #: The ids of all earlier releases, and of those from which each step to the last one was checked or accepted.
    earlier: list[str] = []
    compatible: list[str] = []
    #: The version whose release added an `upgrade` without `before=`, or 0. Only this tells it from a leftover one.
    unused_upgrade: int = 0


class ReleaseGate:
    def __init__(self, release: Release, config: Config, record: Deployments) -> None:
        self._release = release
        self._record = record
        self.refuses = config.changed_code == "refuse"
        if config.accept_code:
            pair_hash = config.accept_code.removeprefix(DOWNTIME_PREFIX)
            others = [one for one in record.accepted if not one.endswith(pair_hash)]
            record.accepted = _remembered(others, config.accept_code)

    def is_accepted(self, other: Fingerprint) -> bool:
        """Returns whether the user has declared that the two releases behave alike."""
        return self._release.code.pair_hash(other) in (*self._record.accepted, other.accepted)

    def needs_downtime(self, other: Fingerprint) -> bool:
        """Returns whether the user has declared that either may follow the other, but must not apply the same entries."""
        return DOWNTIME_PREFIX + self._release.code.pair_hash(other) in self._record.accepted

    def _may_follow(self, other: Fingerprint) -> bool:
        return self.is_accepted(other) or self.needs_downtime(other)

    def is_compatible(self, other: Fingerprint) -> bool:
        return other.id in self._record.compatible or self.is_accepted(other)

    def has_rolled_back(self) -> bool:
        return self._release.code.id in self._record.earlier

    def check_directory(self, stored: StoredVersion) -> None:
        """Raises `WrongDirectory` unless every change since the last release is marked or accepted."""
        record = self._record
        if record.last is None:
            return
        active = record.version
        if not record.has_failed_activation:
            active = max(active, stored.number or 0) or min(record.last.code.newest, self._release.code.newest)
        replayed = {version for version, index in record.activations.items() if index > stored.snapshot_index}
        if record.version:
            replayed.update(range(record.version + 1, active + 1))

        where = "the one that this node ran before"
        may_be_older = self._release.code.id in record.compatible
        comparison = Comparison(record.last, self._release, active, replayed, may_be_older=may_be_older)
        if problems := comparison.problems(is_accepted=self._may_follow(record.last.code)):
            advice = f'{_accept_advice(comparison)}. If you have stopped all nodes gracefully, use "{DOWNTIME_PREFIX}{comparison.hash}"'
            raise _refusal(where, problems, "" if comparison.of_schema else advice)

        if stored.hash and stored.number is None:
            advice = "raise the class's `version=`, and see what to mark with `raftify_cli rehearse --store NEW --against OLD`"
            raise _refusal(where, [Change("it lacks the active version, or defines it differently", advice)], "")

    def check_member(self, node_id: int, code: Fingerprint, active: int, replayed: Collection[int]) -> None:
        """Raises `WrongDirectory` unless this release may run beside that of a member."""
        comparison = Comparison(Release(code), self._release, active, replayed, may_be_older=True)
        if problems := comparison.problems(is_accepted=self.is_accepted(code)):
            advice = "" if comparison.of_schema else _accept_advice(comparison)
            raise _refusal(f"the one on node {node_id}", problems, advice)

    def check_row_defaults(self, interface: Interface, head: dict[str, Any]) -> None:
        """Raises `WrongDirectory` if a changed default would change the rows of a table. Only the snapshots of releases up
        to 0.5.0 do not record these defaults.
        """
        last = self._record.last
        if last is None or not head["index"] or self._may_follow(last.code):
            return
        before = last.code.bodies(interface.version)
        now = self._release.code.bodies(interface.version)
        for table, field in interface.fields.items():
            if field.table is None or table in head.get("row_defaults", {}):
                continue
            for one in field.own.additions:
                name = f"{DEFAULT_PREFIX}{table}.{one.name}"
                if one.version <= interface.version and before.get(name, now[name]).source != now[name].source:
                    raise WrongDirectory(
                        f"{name} has changed, and so would the rows that are older than this field; first run the "
                        "previous default on this release of raftify_ffi, and take a snapshot. To change those rows, set "
                        f'accept_code="{self._release.code.pair_hash(last.code)}"'
                    )

    def record_state(self, version: int) -> None:
        """Records that this release has read a state of this version."""
        record = self._record
        if record.last is not None and (previous := record.last.code).id != self._release.code.id:
            if self._release.code.adds_unused_upgrade(previous):
                record.unused_upgrade = self._release.code.newest
            is_checked = (self.refuses and not self.needs_downtime(previous)) or self.is_accepted(previous)
            record.compatible = _remembered(record.compatible, previous.id) if is_checked else []
            record.earlier = _remembered(record.earlier, previous.id)
        if version > record.version:
            record.version = version
            record.has_failed_activation = False
        schemas = {number: one for number, one in self._release.schemas.items() if number >= record.version}
        record.last = Release(self._release.code, schemas)

    def record_activation(self, version: int, index: int, *, has_failed: bool) -> None:
        record = self._record
        record.activations[version] = max(index, record.activations.get(version, 0))
        if not has_failed:
            self.record_state(version)
        elif version > record.version:
            record.has_failed_activation = True


def _remembered(items: list[str], item: str) -> list[str]:
    return [*(one for one in items if one != item), item][-_MAX_REMEMBERED:]


def _accept_advice(comparison: Comparison) -> str:
    return f'If the commands behave as before, set accept_code="{comparison.hash}" instead'


def _refusal(other: str, problems: list[Change], advice: str) -> WrongDirectory:
    text = (
        f'this release differs from {other}, and changed_code is "refuse", so nothing was applied: {listed(problems)}'
    )
    return WrongDirectory(f"{text}. {advice}" if advice else text)
