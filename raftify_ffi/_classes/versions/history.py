"""Decides which calls the state's class version accepts, by tracking when each command's signature last changed.

This information is derived from the log alone and stored in the state's head, so every node makes the same decision.
The engine tracks which version is active and which members support it (S22, versions).
"""

from collections.abc import Iterable
from typing import Any

import msgspec

from ..._errors import Refused
from ..._values.types.additions import Default
from ..definition.description import part_queries_of, queries_of
from ..definition.interface import Interface
from ..definition.signature import Signature
from .class_checks import Enums, enums_of_command, renumbered
from .result_fields import result_fields


class _Facts(msgspec.Struct):
    """The optional keys of a state's head."""

    since: dict[str, int] = {}
    strict: bool = False
    enums: Enums | None = None
    defaults: dict[str, list[Default]] = {}
    row_defaults: dict[str, list[Default]] = {}
    queries_since: dict[str, int] = {}
    lost_fields: dict[str, list[str]] = {}


def refused(text: str, in_force: int) -> Refused:
    """Returns the error for a call whose version is incompatible with the active one."""
    return Refused(text, code="raftify.version", data={"version": in_force})


def refused_for_lost_field(where: str, field: str, in_force: int) -> Refused:
    return refused(
        f"{where}: the caller expects the result's field `{field}`, which was renamed, moved or removed; use the class of "
        f"the active version {in_force}",
        in_force,
    )


class Versions:
    """The versions of one cluster's state machine."""

    def __init__(self, in_force: int, head: dict[str, Any]) -> None:
        """Raises `ValidationError` if one of the head's optional keys has the wrong type."""
        facts = msgspec.convert(head, type=_Facts)
        self.in_force = in_force
        #: The version in which each command got its current arguments and result. Commands that are unchanged since
        #: version 1 are omitted.
        self.since: dict[str, int] = facts.since
        #: Whether a snapshot or a result fails if it would lose data. False for a version that was bootstrapped or
        #: activated without this check, because its applications must keep working.
        self.strict = facts.strict
        #: The enums that the head has recorded.
        self.enums = facts.enums
        #: What the calls of older versions lack, by command. It is part of the state, so that every node completes
        #: these calls alike, even if the markers have been removed from its code.
        self.defaults = facts.defaults
        #: What the older rows of each table lack (`row_defaults.py`).
        self.row_defaults = facts.row_defaults
        #: The version whose migration last changed each query's result. It outlasts the old class.
        self.queries_since = facts.queries_since
        #: The fields that migrations have removed from the results of parts' queries, whose callers name no version.
        self.lost_fields = facts.lost_fields

    @classmethod
    def first(cls, interfaces: dict[int, Interface]) -> Versions:
        """Returns the version history of a cluster bootstrapped with the newest of these versions. Calls from older
        versions are accepted if the bootstrapping node's code shows that the command is unchanged.
        """
        lowest, *later = sorted(interfaces)
        versions = cls(lowest, {"since": dict.fromkeys(interfaces[lowest].commands, lowest) if lowest > 1 else {}})
        for version in later:
            versions.switch(interfaces[version - 1], interfaces[version], strict=True)
        versions.strict = True
        return versions

    def head(self) -> dict[str, Any]:
        """Returns the keys to store in a state's head, omitting empty ones."""
        facts = {"since": dict(sorted(self.since.items())), "strict": self.strict, "defaults": self.defaults}
        facts |= {"row_defaults": self.row_defaults, "queries_since": dict(sorted(self.queries_since.items()))}
        facts["lost_fields"] = dict(sorted(self.lost_fields.items()))
        return {key: value for key, value in facts.items() if value}

    def check_call(self, interface: Interface, command: str, version: int) -> None:
        """Raises `Refused` if a call from that version is incompatible with the active command."""
        name, since = interface.name, self.since.get(command, 1)
        if version > self.in_force:
            raise refused(
                f"{name}.{command} was called with version {version}, but version {self.in_force} is active; once "
                f"every member runs the new application, run: raftify_cli version set ADDR {self.in_force + 1}",
                self.in_force,
            )
        if version < since:
            raise refused(
                f"{name}.{command} was called with version {version}, but it changed in version {since}; upgrade the "
                "application that made the call",
                self.in_force,
            )

    def check_result_fields(self, query: str, active: Signature, expected: Iterable[str]) -> None:
        """Raises `Refused` if the caller of a part's query expects a field that its result has lost."""
        if lost := set(self.lost_fields.get(query, ())).intersection(expected) - result_fields(active.declared):
            raise refused_for_lost_field(active.where, min(lost), self.in_force).of_the_library()

    def for_callers(self, command: str, signature: Signature, version: int) -> Signature:
        """Returns the active signature of a command, adapted to the calls of that version."""
        return signature.accepting(one for one in self.defaults.get(command, ()) if one.version > version)

    def switch(self, old: Interface, new: Interface, strict: bool) -> None:
        """Switches to the new version."""
        since = {}
        for command, signature in new.commands.items():
            before = old.commands.get(command)
            same = before is not None and (before.text == signature.text or before.declared is signature.declared)
            if before is not None and strict:
                same &= not any(renumbered(enums_of_command(command, before), enums_of_command(command, signature)))
            since[command] = self.since.get(command, 1) if same else new.version
        self.since = {command: version for command, version in since.items() if version > 1}
        earlier, defaults = old.commands | old.part_commands, {}
        for command, signature in sorted((new.commands | new.part_commands).items()):
            if command in earlier and self.since.get(command, 1) < new.version:
                added = signature.additions if earlier[command].declared is signature.declared else ()
                kept = self.defaults.get(command, [])
                defaults[command] = kept + [one.default for one in added if one.version == new.version]
        self.defaults = {command: found for command, found in defaults.items() if found}
        if old.cls is not new.cls:
            self._record_changed_queries(old, new)
        self.in_force, self.strict = new.version, strict

    def _record_changed_queries(self, old: Interface, new: Interface) -> None:
        for name, query in queries_of(new).items():
            if queries_of(old).get(name, query).result_kind.text != query.result_kind.text:
                self.queries_since[name] = new.version

        before = part_queries_of(old)
        for name, query in part_queries_of(new).items():
            if lost := result_fields(before.get(name, query)) - result_fields(query):
                self.lost_fields[name] = sorted(lost.union(self.lost_fields.get(name, ())))
