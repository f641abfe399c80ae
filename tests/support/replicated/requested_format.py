"""Helpers that the `test_requested_format.py` files share."""

from raftify_ffi import Replicated, command
from raftify_ffi._replicated.definition.format_markers import changed_in
from raftify_ffi._replicated.formats import NEWEST_FORMAT

NEXT = NEWEST_FORMAT + 1


class Plain(Replicated):
    value: int

    def __init__(self) -> None:
        self.value = 0

    @command
    def format(self) -> int:
        return self.raft._format


@changed_in(NEXT)
class Changes(Plain, name="Plain"):
    pass
