"""Decides which calls the state's class version accepts, by tracking when each command's signature last changed.

This information is derived from the log alone and stored in the state's head, so every node makes the same decision.
The engine tracks which version is active and which members support it (S22, versions).
"""

from __future__ import annotations

from typing import Any

import msgspec

from .._errors import Refused
from .class_checks import Enums, enums_of_command, renumbered
from .replicated import Interface


class _Facts(msgspec.Struct):
    """The optional keys of a state's head."""

    since: dict[str, int] = {}
    strict: bool = False
    enums: Enums | None = None


def refused(text: str, in_force: int) -> Refused:
    """Returns the error for a call whose version is incompatible with the active one."""
    return Refused(text, code="raftify.version", data={"version": in_force})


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
        facts = {"since": dict(sorted(self.since.items())), "strict": self.strict}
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

    def switch(self, old: Interface, new: Interface, strict: bool) -> None:
        """Switches to the new version."""
        since = {}
        for command, signature in new.commands.items():
            before = old.commands.get(command)
            same = before is not None and before.text == signature.text
            if before is not None and strict:
                same &= not any(renumbered(enums_of_command(command, before), enums_of_command(command, signature)))
            since[command] = self.since.get(command, 1) if same else new.version
        self.since = {command: version for command, version in since.items() if version > 1}
        self.in_force, self.strict = new.version, strict
