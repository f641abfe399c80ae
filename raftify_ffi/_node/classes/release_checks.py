"""Owns the two checks of a node's release: of its code (S29, changed code), and of its replay (S47, checked replay)."""

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path

from ..._classes.host.findings import Findings
from ..._errors import WrongDirectory
from ..._machine.base import Machine
from ..._model.config import Config
from ..._util.threads import in_thread
from ..running import RunningNode
from .changed_code import POLL_INTERVAL_S, CodeWatch, open_code_watch
from .replay_check import ReplayCheck


class ReleaseChecks:
    """Starts, polls and ends both checks. `ReplayCheck` reports through `CodeWatch`, which does not know of it."""

    def __init__(
        self, node: RunningNode, code: CodeWatch, replay: ReplayCheck, stop: Callable[[Exception], None]
    ) -> None:
        self._node = node
        self.code = code
        self.replay = replay
        self._stop = stop

    @classmethod
    async def open(
        cls, node: RunningNode, machine: Machine, directory: Path, config: Config, stop: Callable[[Exception], None]
    ) -> ReleaseChecks | None:
        """Returns None if the application has no commands of its own. Called before the engine opens the directory.

        Raises `WrongDirectory` if this release must not follow the last one. `stop` gets such an error later on.
        """
        code = await open_code_watch(node.node_id, machine, directory, config)
        if code is None:
            return None
        replay = await in_thread(partial(ReplayCheck, node, machine, code))
        return cls(node, code, replay, stop)

    def settings(self) -> dict[str, object]:
        """Returns the engine's settings."""
        return self.code.settings() | self.replay.settings()

    def begin(self, held_index: int, snapshot_index: int, findings: Findings) -> None:
        """Called when the engine has opened the directory, before anything is applied."""
        self.code.begin(self._node, held_index, snapshot_index)
        self.replay.begin(snapshot_index, findings)

    async def watch(self) -> None:
        """Keeps the reports and the recorded hashes up to date until it is cancelled."""
        while True:
            try:
                self.code.poll()
            except WrongDirectory as error:
                self._stop(error)
                return
            self.replay.record_compared_pass()
            await asyncio.sleep(POLL_INTERVAL_S)

    @property
    def allows_final_snapshot(self) -> bool:
        """Without a snapshot, the previous code can still rebuild the state that was acknowledged."""
        is_in_doubt = self._node.has_invalid_state() or self.code.waits_for_member or self.code.replay_awaits_leader()
        return not (is_in_doubt or self.replay.has_rewritten_history)

    async def close(self) -> None:
        await self.replay.writer.close()
