"""What a node does for a byte-level store, from its start to its stop."""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from .._apply.applier import Applier
from .._apply.byte_store import ByteStore
from .._apply.reused_stores import reset_if_reused
from .._apply.store_code import store_code_id
from .._bridge.stored_version import stored_version
from .._model.config import Config
from .._model.reentrancy import as_store
from .._util.threads import in_thread
from .final_snapshot import take_final_snapshot
from .services import NodeAccess, StoreServices

#: The index of a new directory's snapshot, which has no state.
_BOOTSTRAP_INDEX: Final = 1


class ByteServices(StoreServices):
    store: ByteStore

    def __init__(self, access: NodeAccess, store: ByteStore) -> None:
        super().__init__(access, store)
        self.reconfigure(access.config)

    def reconfigure(self, config: Config) -> None:
        is_automatic = any((config.snapshot_entries, config.snapshot_bytes, config.snapshot_interval))
        # A durable store replays nothing anyway, and one with a prepare step must finish its open transaction.
        is_plain = not self.store.is_durable and self.store.prepare_step is None
        self.takes_final_snapshot = is_automatic and is_plain and self.store.has_snapshots

    async def open(self, directory: Path, check_free: Callable[[Path], None]) -> dict[str, object]:
        settings: dict[str, object] = {"store_code_id": store_code_id(self.store.original)}
        if self.takes_final_snapshot:
            # Any start may bring new code, so a member that stopped earlier gets the snapshot (S41, graceful stop).
            stored = await in_thread(lambda: stored_version(self.store, str(directory)))
            if stored.snapshot_index > _BOOTSTRAP_INDEX:
                settings["code_changed_at"] = stored.snapshot_index
        return settings

    async def before_serving(self, applier: Applier) -> None:
        node = self._node
        if not self.store.is_durable and node.directory is not None:
            reset = partial(reset_if_reused, self.store, Path(node.directory))
            await applier.scheduler.wait_for(as_store(reset))

    async def before_stop(self, timeout: float) -> None:
        node = self._node
        applier = node.applier
        assert applier is not None

        def may_lack_writes() -> bool:
            # The command may have succeeded before an edit, and a snapshot would make its loss permanent.
            return applier.failed_replay_index > node.status().snapshot_index

        applier.snapshots.rejects_empty_state = True
        await take_final_snapshot(
            node,
            timeout,
            is_vetoed=lambda: node.has_invalid_state() or may_lack_writes(),
            has_state=lambda: True,
            reruns_commands=True,
        )
        if may_lack_writes():
            node.log.warning(
                "stopping without a final snapshot, because the command at index %d raised an exception when it was "
                "replayed. The next start replays the log again, so fix the cause before then. If that command has always "
                "failed, start the same code, and run `raftify_cli snapshot create %s`",
                applier.failed_replay_index,
                node.addr,
            )
