"""Tells the engine whether a node's store is ready for the switch (S35, switch)."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final

from .._model.store_interface import Store, SwitchRequest

#: The seconds between two checks. A failed one is repeated less often, because each change reconnects the peers.
_INTERVAL_S: Final = 0.25
_BLOCKED_INTERVAL_S: Final = 2.0


async def check_until_switch(
    store: Store, directory: Path, read_status: Callable[[], bytes], change_setting: Callable[[str, str], None]
) -> None:
    """Repeats the store's checks until the switch version is active."""
    first_commit_index: int | None = None
    index, reported = 0, (0, "unfinished")
    while (status := json.loads(read_status()))["versions"]["in_force"] != store.switch_version:
        if first_commit_index is None and status["leader_id"] is not None:
            first_commit_index = status["commit_index"]
        blocker = None
        # A store that still replays its log has yet to get its schema and its size.
        has_caught_up = first_commit_index is not None and status["applied_index"] >= first_commit_index
        if has_caught_up and "switch_check_index" in status:
            index = max(index, status["switch_check_index"])
            blocker = await store.check_switch(SwitchRequest(index, directory, status["voters"] + status["learners"]))
        if blocker is not None and (index, blocker) != reported:
            if blocker and _without_numbers(blocker) != _without_numbers(reported[1]):
                store.host.warn(blocker)
            # In this order, the leader never combines a new index with an old result.
            change_setting("switch_blocker", blocker)
            change_setting("switch_checked_index", str(index))
            reported = index, blocker
        await asyncio.sleep(_BLOCKED_INTERVAL_S if blocker else _INTERVAL_S)


def _without_numbers(text: str) -> str:
    """A disk's free space changes all the time, which is not worth another warning."""
    return re.sub(r"[\d.,]", "", text)
