"""Helpers that the `test_blocking_commands.py` files share."""

from raftify_ffi import Refused, Replicated, command


class Notes(Replicated):
    texts: list[str]

    def __init__(self) -> None:
        self.texts = []

    @command
    def add(self, text: str) -> int:
        self.texts.append(text)
        if text.startswith("raftify."):
            raise Refused("no", code=text)
        return len(self.texts)
