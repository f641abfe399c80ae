"""Writes the hashes of a node's state to its directory, in the background (S47, checked replay)."""

import asyncio
from functools import partial
from pathlib import Path

from ..._checks.releases.state_hashes import StateHashes
from ..._util.threads import in_thread
from ..running import RunningNode


class HashWriter:
    """No command waits for it, and a failed write only leaves more of a replay unchecked."""

    def __init__(self, node: RunningNode, hashes: StateHashes, file: Path) -> None:
        self._node = node
        self._hashes = hashes
        self._file = file
        self._task: asyncio.Task[None] | None = None
        self._is_failing = False

    def write_soon(self) -> None:
        if self._hashes.has_update and (self._task is None or self._task.done()):
            self._task = self._node.create_task(self._write())

    async def _write(self) -> None:
        while self._hashes.has_update:
            try:
                await in_thread(partial(self._hashes.take_update().write, self._file))
            except (OSError, RuntimeError) as error:  # the latter if no thread can be started
                self._hashes.rewrite_file()
                if not self._is_failing:
                    text = "cannot write %s, so a replay by another release may not be checked: %s"
                    self._node.log.warning(text, self._file, error)
                self._is_failing = True
            else:
                self._is_failing = False

    async def close(self) -> None:
        """Waits for the pending writes, unless the disk hangs."""
        if self._task is None or self._task.done():
            return
        try:
            await asyncio.wait([self._task], timeout=self._node.request_timeout)
        finally:
            self._task.cancel()
