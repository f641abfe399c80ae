"""What a node does for a `Replicated` class, from its start to its stop."""

import asyncio
from collections.abc import Callable
from pathlib import Path

from ..._apply.applier import Applier
from ..._classes.definition.checked_arguments import load_older_arguments
from ..._classes.definition.class_rules import ReplayedCode, replayed_code
from ..._classes.versions.syntax_trees import release_sources
from ..._context.moment import RUNNING
from ..._errors import Closed, NotLeader, RaftError, WrongDirectory
from ..._ffi.node import NativeNode
from ..._ffi.node_status import NativeStatus
from ..._machine.base import Machine
from ..final_snapshot import take_final_snapshot
from ..leadership import Member
from ..node_caller import NodeCaller
from ..services import NodeAccess, StoreServices
from ..stop_state import Phase
from .class_host import ClassHost
from .development_advice import add_development_advice, with_development_advice
from .leader_contact import LeaderContact
from .maintenance import run_maintenance
lazy from .release_checks import ReleaseChecks


class ClassServices(StoreServices):
    takes_final_snapshot = True
    _host_class = ClassHost

    def __init__(self, access: NodeAccess, machine: Machine) -> None:
        super().__init__(access, machine)
        self._config = access.config
        self._reports = access.reports
        self._fail = access.fail
        self._machine = machine

        #: None if the application has no commands of its own.
        self._checks: ReleaseChecks | None = None
        #: Measures the time for the alarms, if the class sets any.
        self._contact: LeaderContact | None = None
        #: Whether the final snapshot covers every command in the log.
        self._snapshot_covers_log = False

    # ---- starting ----------------------------------------------------------------------------------------------------

    async def open(self, directory: Path, check_free: Callable[[Path], None]) -> dict[str, object]:
        """Raises `WrongDirectory` if this release must not follow the last one."""
        if not any(replayed_code(one.cls) for one in self._machine.declared.values()):
            return {}  # the node need not load the checks

        node = self._node
        self._checks = await ReleaseChecks.open(node, self._machine, directory, self._config, self._fail)
        if self._checks is None:
            return {}

        settings = self._checks.settings()
        if self._checks.replay.needs_dry_run:
            check_free(directory)  # a node that stops gracefully leaves nothing to replay
            with with_development_advice(directory):
                await self._checks.replay.dry_run(lambda: node.stop.has_begun)
        return settings

    def attach(self, native: NativeNode, status: NativeStatus) -> None:
        RUNNING.has_node = True
        node, machine = self._node, self._machine
        last_index = max(status.held_index, status.snapshot_index)
        host = self._host_class(node, native, machine, self._checks, self._reports, last_index)
        host.max_proposal_size = self._config.max_proposal_size

        if self._checks is not None:
            self._checks.begin(status.held_index, status.snapshot_index, host.finder.findings)
        if self._checks is not None or machine.prepare_step is None:  # every node runs some of its code
            host.finder.load_call_checks()
        load_older_arguments()
        machine.attach(host)
        host.finder.check_handlers(machine.declared)
        release_sources()

        if any(machine.facts.timed.values()) and node.directory is not None:
            self._contact = LeaderContact(node, machine, Path(node.directory))
            self.on_progress = self._on_progress_with_alarms

    def spawn_tasks(self, raft: Member, caller: NodeCaller) -> list[asyncio.Task[None]]:
        unreported = None if self._contact is None else self._contact.unreported
        work = run_maintenance(raft, caller, self._node, self._machine, self._checks, unreported)
        return [self._node.spawn("maintenance", "the maintenance", work)]

    # ---- running -----------------------------------------------------------------------------------------------------

    def _on_progress_with_alarms(self) -> None:
        assert self._contact is not None
        self._contact.unreported.notice_reports()
        self._node.progress.set()

    async def wait_for_state(self) -> None:
        await self._machine.bootstrap.begun.wait()

    def note_restore(self, index: int) -> None:
        if self._checks is not None:
            self._checks.replay.note_restore(index)

    def note_exceptions(self, text: str) -> None:
        self._node.home.call_soon_threadsafe(self._reports.set_notice, "exceptions", text, False)

    def check_stale_read(self) -> None:
        node = self._node
        # The state may come from a replay that no dry run has checked, and that may yet be refused (S47).
        if not node.caught_up and self._checks is not None and self._checks.replay.may_refuse_state:
            text = f"{node.name} has not passed the check of this release's replay; wait until it is ready"
            raise NotLeader(text, retryable=True)
        if self._machine.activation.was_interrupted:
            raise Closed(f"{node.name} has stopped in the middle of an activation; restart it")

    # ---- stopping ----------------------------------------------------------------------------------------------------

    async def before_stop(self, timeout: float) -> None:
        node, checks = self._node, self._checks
        self._snapshot_covers_log = await take_final_snapshot(
            node,
            timeout,
            is_vetoed=lambda: checks is not None and not checks.allows_final_snapshot,
            has_state=lambda: self._machine.has_begun,
            reruns_commands=ReplayedCode.COMMANDS in replayed_code(self._machine.interface.cls),
        )

        is_graceful = node.stop.phase is Phase.FINAL_SNAPSHOT
        if is_graceful and checks is not None and checks.replay.has_rewritten_history:
            node.log.warning(
                "stopping without a final snapshot, so that the previous code and environment can still rebuild the "
                "acknowledged state. The next start replays the log; resolve the reported error before you change a "
                "command"
            )

    def explain(self, error: RaftError, fault: BaseException | None) -> RaftError:
        if isinstance(fault, WrongDirectory) and not self._machine.has_begun:
            add_development_advice(error, self._node.directory)  # its message already includes that of the fault
            return error
        return super().explain(error, fault)

    async def after_stop(self, applier: Applier, timeout: float) -> None:
        """Records up to which index the code has run, and the node's contact with the leader."""
        if self._checks is not None:
            # Otherwise other members may have applied the rest of this node's log.
            knows_last_command = self._snapshot_covers_log or not self._node.status().peers
            if knows_last_command:
                # The machine's index omits the entries that it could not decode.
                self._checks.code.end(max(self._machine.index, applier.applied_index))

        if self._contact is not None:
            await self._contact.save(timeout)

    async def close(self) -> None:
        self._machine.detach()
        await super().close()
        if self._checks is not None:
            await self._checks.close()
