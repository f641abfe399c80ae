"""What a node does for a datastore: it checks that its release fits the recorded schema (S54, datastores).

The schema in the node's directory is checked before the start returns. The cluster's schema may be newer, so it is checked
when the node has caught up.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from ..._bridge.recording import recorded
from ..._bridge.stored_version import stored_version
from ..._errors import RaftError, StorageError, WrongDirectory, plain_copy
from ..._ffi.offline import inspect
from ..._replicated.api.nodes import DatastoreMachine, stored_schemas
from ..._util.threads import in_thread
from ..services import NodeAccess
from .class_services import ClassServices
from .development_advice import add_development_advice, with_development_advice

#: After a graceful stop, only a few of the engine's own entries follow the snapshot.
_MAX_INSPECTED_ENTRIES: Final = 16


class DatastoreServices(ClassServices):
    _machine: DatastoreMachine

    def __init__(self, access: NodeAccess, machine: DatastoreMachine) -> None:
        super().__init__(access, machine)
        access.node.check_before_ready = self._check_cluster

    async def open(self, directory: Path, check_free: Callable[[Path], None]) -> dict[str, object]:
        """Raises `WrongDirectory` if this release does not fit the directory."""
        is_snapshot_final = await in_thread(lambda: self._is_snapshot_final(directory))
        self._machine.begin_start(checks_snapshot=is_snapshot_final)
        if not is_snapshot_final:
            check_free(directory)
            with with_development_advice(directory):
                await in_thread(lambda: self._check_directory(directory))
        return await super().open(directory, check_free)

    def _is_snapshot_final(self, directory: Path) -> bool:
        """Whether the engine will restore a snapshot that has the directory's last schema. That saves reading it twice."""
        if self._machine.facts.activates_versions:
            return False  # the engine may activate a version before that restore has ended
        stored = stored_version(self._machine, str(directory))
        if not stored.snapshot_index or stored.number not in self._machine.declared:
            return False
        try:
            report = inspect(directory, stored.snapshot_index + 1, _MAX_INSPECTED_ENTRIES)
        except (OSError, StorageError):
            return False
        kinds = {entry["kind"] for entry in report["entries"]}
        return report["next_index"] is None and kinds.isdisjoint(("command", "set_version"))

    def _check_directory(self, directory: Path) -> None:
        try:
            commit_index = inspect(directory, limit=0)["hard_state"]["commit"]
            with recorded(directory, as_at_start=True, copy_to=directory) as recording:
                schemas = stored_schemas(recording)
        except (OSError, RaftError, ValueError, msgspec.MsgspecError):
            return  # the directory is new, full or damaged. The engine reports that, and the later check remains
        if schemas is not None:
            self._machine.check_stored(schemas, commit_index)

    def _check_cluster(self) -> None:
        try:
            self._machine.finish_start()
        except WrongDirectory as error:
            self._fail(error)
            raise self._with_advice(error) from None

    def explain(self, error: RaftError, fault: BaseException | None) -> RaftError:
        if isinstance(fault, WrongDirectory) and self._machine.is_starting:
            return self._with_advice(fault)  # the engine's message may be cut off
        return super().explain(error, fault)

    def _with_advice(self, refusal: WrongDirectory) -> WrongDirectory:
        error = plain_copy(refusal)
        add_development_advice(error, self._node.directory)
        return error
