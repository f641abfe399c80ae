"""`Sets`: sets that many programs add to."""

from __future__ import annotations

from typing import ClassVar

from .. import Replicated, command, query
from ._common.rows import Rows


class Members(Rows[str, bytes, None]):
    """The members of each set."""


class Sets(Replicated):
    """Sets by their names. A set without members is not there."""

    #: The queries whose changes the commands name.
    _NAMED_CHANGES: ClassVar[frozenset[str]] = frozenset(("size", "contents"))

    members: Members

    def __init__(self) -> None:
        self.members = Members()

    @command
    def add(self, name: str, members: list[bytes]) -> int:
        """Adds members, and returns how many of them are new."""
        self._changes(name)
        before = self.members.count(name)
        for member in members:
            self.members.put(name, member, None)
        return self.members.count(name) - before

    @command
    def discard(self, name: str, members: list[bytes]) -> int:
        """Takes members out, and returns how many of them were there."""
        self._changes(name)
        before = self.members.count(name)
        for member in members:
            self.members.pop(name, member)
        return before - self.members.count(name)

    def _changes(self, name: str) -> None:
        self.raft._changes("size", name)
        self.raft._changes("contents", name)

    @query
    def has(self, name: str, member: bytes) -> bool:
        return self.members.has(name, member)

    @query
    def size(self, name: str) -> int:
        return self.members.count(name)

    @query
    def contents(self, name: str) -> list[bytes]:
        """Returns the members, those first that were added first."""
        return list(self.members.keys(name))
