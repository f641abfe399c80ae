"""A byte store whose commands take as long as they say, and leave the event loop free."""

import asyncio
import json


def entry(text: object, cost: float = 0.0) -> bytes:
    """Returns the command that appends `text` after `cost` seconds."""
    return json.dumps([text, cost]).encode()


class Journal:
    def __init__(self) -> None:
        self.entries: list[object] = []

    async def apply(self, command: bytes) -> bytes:
        text, cost = json.loads(command)
        if cost:
            await asyncio.sleep(cost)
        self.entries.append(text)
        return b""

    def snapshot(self) -> bytes:
        return json.dumps(self.entries).encode()

    def restore(self, data: bytes) -> None:
        self.entries = json.loads(data)
