"""The calls that count in the version of a class that the state has: since when each command has its
signature.

These facts follow from the log alone and stand in the state's head, so every node decides alike. Which
version is in force, and who knows it, is the library's part (S22, versions).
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
    """Returns the refusal of a call whose version does not fit the one in force."""
    return Refused(text, code="raftify.version", data={"version": in_force})


class Versions:
    """The versions of one cluster's state machine."""

    def __init__(self, in_force: int, head: dict[str, Any]) -> None:
        """Raises a `ValidationError` for a head that has something else under this key."""
        facts = msgspec.convert(head, type=_Facts)
        self.in_force = in_force
        #: The version since which a command has the arguments and the result that it has. Commands
        #: that have them since version 1 are not in it.
        self.since: dict[str, int] = facts.since
        #: Whether a snapshot or a result fails if it would lose data. False for a version that was bootstrapped or
        #: activated without this check, because its applications must keep working.
        self.strict = facts.strict
        #: The enums that the head has recorded.
        self.enums = facts.enums

    @classmethod
    def first(cls, interfaces: dict[int, Interface]) -> Versions:
        """Returns the facts of a cluster that begins with the newest of these versions. Calls of
        older versions count as far as the program of the founder knows that they mean the same."""
        lowest, *later = sorted(interfaces)
        versions = cls(lowest, {"since": dict.fromkeys(interfaces[lowest].commands, lowest) if lowest > 1 else {}})
        for version in later:
            versions.switch(interfaces[version - 1], interfaces[version], strict=True)
        versions.strict = True
        return versions

    def head(self) -> dict[str, Any]:
        """Returns the keys that a state's head has for these facts. Empty ones are left out."""
        facts = {"since": dict(sorted(self.since.items())), "strict": self.strict}
        return {key: value for key, value in facts.items() if value}

    def check_call(self, interface: Interface, command: str, version: int) -> None:
        """Raises `Refused` if a call of that version means something else than the command in force."""
        name, since = interface.name, self.since.get(command, 1)
        if version > self.in_force:
            raise refused(
                f"{name}.{command} was called with version {version}, and version {self.in_force} is in force; when every member has the new "
                f"program: raftify_cli version set ADDR {self.in_force + 1}",
                self.in_force,
            )
        if version < since:
            raise refused(
                f"{name}.{command} was called with version {version}, and has changed in version {since}; install the new program where the "
                "call came from",
                self.in_force,
            )

    def switch(self, old: Interface, new: Interface, strict: bool) -> None:
        """Goes on with the new version."""
        since = {}
        for command, signature in new.commands.items():
            before = old.commands.get(command)
            same = before is not None and before.text == signature.text
            if before is not None and strict:
                same &= not any(renumbered(enums_of_command(command, before), enums_of_command(command, signature)))
            since[command] = self.since.get(command, 1) if same else new.version
        self.since = {command: version for command, version in since.items() if version > 1}
        self.in_force, self.strict = new.version, strict
