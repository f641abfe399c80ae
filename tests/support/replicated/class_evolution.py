"""Helpers that the `test_class_evolution.py` files share."""

from dataclasses import dataclass

from raftify_ffi import Replicated, command, query


@dataclass
class OldNote:
    text: str


class Old(Replicated, name="Notes"):
    notes: list[OldNote]

    def __init__(self) -> None:
        self.notes = []

    @command
    def write(self, note: OldNote) -> int:
        self.notes.append(note)
        return len(self.notes)

    @query
    def last(self) -> OldNote:
        return self.notes[-1]
