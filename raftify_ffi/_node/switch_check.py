"""Tells the engine whether a node's store is ready for the switch (S35, switch)."""

import asyncio
import re
from pathlib import Path
from typing import Final

from .._ffi.node import NativeNode
from .._model.store_interface import Store, SwitchRequest

#: The seconds between two checks. A failed one is repeated less often, because each change reconnects the peers.
_INTERVAL_S: Final = 0.25
_BLOCKED_INTERVAL_S: Final = 2.0


async def check_until_switch(store: Store, directory: Path, node: NativeNode) -> None:
    """Repeats the store's checks until the switch version is active."""
    first_commit_index: int | None = None
    index = 0
    reported_index = 0
    reported_blocker = "unfinished"
    while (status := node.status()).versions.in_force != store.switch_version:
        if first_commit_index is None and status.leader_id is not None:
            first_commit_index = status.commit_index

        blocker = None
        # A store that still replays its log has yet to get its schema and its size.
        has_caught_up = first_commit_index is not None and status.applied_index >= first_commit_index
        if has_caught_up and status.switch_check_index is not None:
            index = max(index, status.switch_check_index)
            blocker = await store.check_switch(SwitchRequest(index, directory, status.voters + status.learners))

        if blocker is not None and (index, blocker) != (reported_index, reported_blocker):
            if blocker and _without_numbers(blocker) != _without_numbers(reported_blocker):
                store.host.warn(blocker)
            node.report_switch_check(index, blocker)
            reported_index = index
            reported_blocker = blocker
        await asyncio.sleep(_BLOCKED_INTERVAL_S if blocker else _INTERVAL_S)


def _without_numbers(text: str) -> str:
    """A disk's free space changes all the time, which is not worth another warning."""
    return re.sub(r"[\d.,]", "", text)
