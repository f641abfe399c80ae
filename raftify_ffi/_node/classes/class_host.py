"""What a node offers the machine that runs its `Replicated` class."""

import asyncio
from typing import Final

from ..._apply.faults import LocalFault
from ..._checks.mistakes.finder import MistakeFinder
from ..._classes.host.findings import Finding
from ..._classes.host.machine_host import LoggedActivation, MachineHost
from ..._errors import RaftError
from ..._ffi.logs import NodeLog
from ..._ffi.node import NativeNode
from ..._machine.base import Machine
from ..._machine.view import QuerySource
from ..running import RunningNode
from ..store_reports import StoreReports
lazy from ..._machine.admin_reads import answer_admin_query
lazy from .release_checks import ReleaseChecks

_STATUS_POLL_INTERVAL_S: Final = 0.01


class ClassHost(MachineHost):
    """It is attached to the machine from when the engine has opened the node until the node has stopped."""

    def __init__(
        self,
        node: RunningNode,
        native: NativeNode,
        machine: Machine,
        checks: ReleaseChecks | None,
        reports: StoreReports,
        last_index: int,
    ) -> None:
        """`last_index` is the end of the log at this start."""
        self._node = node
        self._native = native
        self._size = machine.size
        self._reports = reports
        self._last_index = last_index
        self.finder = self.mistake_checks = MistakeFinder(self._report_finding)
        if checks is not None:
            self.code_checks = checks.code
            self.replay_checks = checks.replay

    def repair_index(self) -> int:
        return self._native.repair_index()

    def active_format(self) -> int:
        format = self._node.status().format
        return 1 if format is None else format.active

    async def activation_of(self, version: int, index: int) -> LoggedActivation:
        """Waits for the status, which may lag behind the store's request."""
        try:
            while (versions := self._native.status().versions).in_force < version:  # noqa: ASYNC110
                await asyncio.sleep(_STATUS_POLL_INTERVAL_S)
        except RaftError as error:  # this must not count as a failed activation
            raise LocalFault(f"cannot read the activation at index {index}: {error}") from error

        since = max((one for one in versions.hashes if one <= index), default=index)
        return LoggedActivation(since, versions.hashes.get(since, ""))

    def _report_finding(self, finding: Finding) -> None:
        self._node.log.warning("%s", finding.text)
        self._reports.set_notice("mistakes", self.finder.findings.notice(), is_alarm=False)

    def answer_admin_query(self, source: QuerySource, data: bytes) -> bytes:
        return answer_admin_query(source, data)

    def report_query_error(self, error: Exception) -> None:
        if self._node.applier is not None:
            self._node.applier.tracebacks.report("a query", error)

    def refresh_quota(self) -> None:
        quota = self._node.status().quota
        self._size.set_limit(None if quota is None else quota.limit, quota is not None and quota.enforced)

    def note_prefix_quota(self, prefix: str, quota: int | None, index: int) -> None:
        """A prefix quota is changed by an ordinary command, so the engine's audit log does not see it."""
        if index > self._last_index:
            change = "removed" if quota is None else f"set to {quota:,} bytes"
            text = "audit: the quota of the prefix %r was %s at index %d"
            NodeLog(self._node.node_id).info(text, prefix, change, index)
