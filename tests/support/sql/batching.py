"""Helpers that the `test_sqlite_batching.py` files share."""

import asyncio
from collections.abc import Callable
from typing import Any

from msgspec import msgpack

from raftify_ffi._client.client_caller import ClientCaller
from raftify_ffi._model.url import ClusterUrl
from raftify_ffi._sql.commands import read_command


async def together(*calls: Any) -> list[Any]:
    """Makes calls in one turn of the event loop, and returns what each has returned or raised."""
    return await asyncio.gather(*calls, return_exceptions=True)


class Answering(ClientCaller):
    """A cluster that answers as the test says."""

    def __init__(self, answer: Callable[[int], bytes]) -> None:
        super().__init__(ClusterUrl(()), session=False)
        self.sent: list[int] = []
        self.timeouts: list[Any] = []
        self._answer = answer

    async def propose(self, command: bytes, timeout: Any, after_abandoned: bool) -> bytes:
        count = len(read_command(command))
        self.sent.append(max(1, count - 1))
        self.timeouts.append(timeout)
        await asyncio.sleep(0)
        return self._answer(count)


def done(count: int) -> bytes:
    return msgpack.encode([[[], [], 1]] * count)
