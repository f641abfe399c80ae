"""What a node does for a datastore: it checks that its release fits the recorded schema (S54, datastores).

The last schema that the node has applied is checked before the start returns. The cluster's schema may be newer, so it
is checked when the node has caught up.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final, cast

from ..._apply.applier import Applier
from ..._bridge.stored_version import StoredVersion, stored_version
from ..._datastore.machine import DatastoreMachine
from ..._datastore.state.schema_file import load_schema
from ..._errors import RaftError, StorageError, WrongDirectory, plain_copy
from ..._ffi.node import NativeNode
from ..._ffi.node_status import NativeStatus
from ..._ffi.offline import inspect
from ..._util.threads import in_thread
from ..classes.class_services import ClassServices
from ..classes.development_advice import add_development_advice, with_development_advice
from ..leadership import LibraryMember, Member
from ..node_caller import NodeCaller
from ..services import NodeAccess
from .alarm_turns import AlarmTurns
from .datastore_host import DatastoreHost
from .kit_services import KitServices
from .own_quota import watch_own_quota
lazy from .pending_migration import follow_migration
lazy from .rehearsals import Rehearsals

#: After a graceful stop, only a few of the engine's own entries follow the snapshot.
_MAX_INSPECTED_ENTRIES: Final = 16


class DatastoreServices(ClassServices):
    _host_class = DatastoreHost
    _machine: DatastoreMachine

    def __init__(self, access: NodeAccess, machine: DatastoreMachine) -> None:
        super().__init__(access, machine)
        access.node.check_before_ready = self._check_cluster
        #: The error, with its advice, with which the check of the cluster has stopped the node.
        self._refusal: WrongDirectory | None = None
        self._kit = KitServices(access.node, machine.kit)

    async def open(self, directory: Path, check_free: Callable[[Path], None]) -> dict[str, object]:
        """Raises `WrongDirectory` if this release does not fit the directory."""
        version = await in_thread(lambda: stored_version(self._machine, str(directory)))
        stored = await in_thread(lambda: load_schema(directory))
        has_log = bool(version.hash)

        if stored is not None and has_log and version.number in (None, stored.version):
            self._machine.begin_start()
            with with_development_advice(directory):
                self._machine.check_stored(stored)
        else:  # such as a restored backup
            is_supported = version.number in self._machine.declared
            is_snapshot_final = is_supported and await in_thread(lambda: _is_snapshot_final(directory, version))
            self._machine.begin_start(checks_snapshot=is_snapshot_final)
        return await super().open(directory, check_free)

    def attach(self, native: NativeNode, status: NativeStatus) -> None:
        super().attach(native, status)
        self.on_progress = partial(self._on_progress_with_kit, self.on_progress)

    def _on_progress_with_kit(self, on_own_progress: Callable[[], None]) -> None:
        self._kit.notice_reports()
        on_own_progress()

    def spawn_tasks(self, raft: Member, caller: NodeCaller) -> list[asyncio.Task[None]]:
        work = watch_own_quota(self._node, self._config, self._machine.work.plan.state_quota, self._reports)
        member = LibraryMember(raft, caller.begun)
        turns = AlarmTurns(member, caller, self._node, self._machine, self._reports, caller.caught_up)
        return [
            *super().spawn_tasks(raft, caller),
            self._node.spawn("own_quota", "the quota check", work),
            self._node.spawn("kit", "the kit", self._kit.run(raft, caller)),
            self._node.spawn("alarm_turns", "the alarm turns", turns.run()),
            *self._spawn_migration_tasks(caller),
        ]

    def _spawn_migration_tasks(self, caller: NodeCaller) -> list[asyncio.Task[None]]:
        node, machine = self._node, self._machine
        if not machine.facts.rehearsed_versions:
            return []

        host = cast("DatastoreHost", machine.node_host)
        rehearsals = host.rehearsals = Rehearsals(node, caller, machine)
        return [
            node.spawn("rehearsals", "the rehearsals", rehearsals.run()),
            node.spawn("migration", "the pending migration", follow_migration(node, caller, machine, self._reports)),
        ]

    async def after_stop(self, applier: Applier, timeout: float) -> None:
        await super().after_stop(applier, timeout)
        await self._kit.save(timeout)

    def _check_cluster(self) -> None:
        try:
            self._machine.finish_start()
        except WrongDirectory as error:
            self._refusal = self._refusal or self._with_advice(error)
            self._fail(self._refusal)
            raise plain_copy(self._refusal) from None

    def explain(self, error: RaftError, fault: BaseException | None) -> RaftError:
        if isinstance(fault, WrongDirectory) and self._machine.is_starting:
            return self._with_advice(fault)  # the engine's message may be cut off
        return super().explain(error, fault)

    def _with_advice(self, refusal: WrongDirectory) -> WrongDirectory:
        error = plain_copy(refusal)
        if refusal is not self._refusal:
            add_development_advice(error, self._node.directory)
        return error


def _is_snapshot_final(directory: Path, version: StoredVersion) -> bool:
    """Whether the engine will restore a snapshot that has the directory's last schema."""
    if not version.snapshot_index:
        return False
    try:
        report = inspect(directory, version.snapshot_index + 1, _MAX_INSPECTED_ENTRIES)
    except OSError, StorageError:
        return False
    kinds = {entry["kind"] for entry in report["entries"]}
    ends_log = report["next_index"] is None and kinds.isdisjoint(("command", "set_version"))
    return ends_log and bool(report["snapshot"]["has_file"])
