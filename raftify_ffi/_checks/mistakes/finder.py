"""Runs the checks for mistakes on one machine, with or without a node."""

from collections.abc import Callable
from typing import Any

from ..._replicated.definition.interface import Interface
from ..._replicated.machine.host import MachineHost
from ..._replicated.machine.machine import Machine
from ..._replicated.machine.mistake_checks import MistakeChecks
from ..._replicated.snapshot.rows import Pacer
from ..._replicated.versions.sources import release_sources
from .calls import find_calls
from .changed_rows import RowCheck
from .findings import Finding, Findings
from .query_writes import find_query_writes
from .shared_objects import find_shared_objects
from .suspended_handlers import find_suspended_handlers


class MistakeFinder(MistakeChecks):
    """Collects what the checks find in `findings`, and calls `report` once with each."""

    def __init__(self, report: Callable[[Finding], None] = lambda finding: None) -> None:
        self.findings = Findings(report)

    @classmethod
    def without_node(cls, machine: Machine) -> MistakeFinder:
        """Attaches a new finder to a machine that has no node, and no state yet."""
        finder = cls()
        host = MachineHost()
        host.mistake_checks = finder
        machine.attach(host)
        return finder

    def check_source(self, interfaces: dict[int, Interface]) -> None:
        """Looks in the newest version for nondeterministic calls, queries that write, and handlers that never run."""
        newest = interfaces[max(interfaces)]
        self.findings.add(find_calls(newest))
        if not newest.is_datastore:  # there such a write raises
            self.findings.add(find_query_writes(newest))
        self.findings.add(find_suspended_handlers(newest))
        release_sources()

    def row_checks(self, interface: Interface) -> RowCheck:
        return RowCheck(interface, self.findings)

    async def check_shared_objects(self, state: Any) -> None:
        """Looks for objects that are stored twice. No command may run meanwhile."""
        pacer = Pacer()
        for findings in find_shared_objects(state):
            self.findings.add(findings)
            await pacer.rest()
