"""Helpers that the `test_kit_cli_data.py` files share."""

import asyncio
import json
from collections.abc import Callable
from typing import Any

import pytest

from raftify_ffi.cli._app import execute
from raftify_ffi.cli._exit import ExitCode


class Cli:
    """Runs command lines in this process. They begin an event loop of their own."""

    def __init__(self, addr: str, capfd: pytest.CaptureFixture[str]) -> None:
        self._addr = addr
        self._capfd = capfd

    async def says(self, *words: str) -> Any:
        """Returns the output of a command that succeeds, as JSON if it is some."""
        assert await self._run(words) == ExitCode.OK
        said = self._capfd.readouterr().out
        try:
            return json.loads(said)
        except ValueError:
            return said.strip()

    async def fails(self, code: ExitCode, *words: str) -> str:
        assert await self._run(words) == code
        return self._capfd.readouterr().err

    async def _run(self, words: tuple[str, ...]) -> int:
        self._capfd.readouterr()
        return await asyncio.to_thread(execute, [self._addr if word == "ADDR" else word for word in words])


@pytest.fixture
def cli(capfd: pytest.CaptureFixture[str]) -> Callable[[Any], Cli]:
    return lambda cluster: Cli(cluster.addrs[1], capfd)
