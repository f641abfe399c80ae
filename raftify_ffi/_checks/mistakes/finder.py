"""Runs the checks for mistakes on one machine, with or without a node."""

from collections.abc import Callable
from typing import Any

from ..._replicated.definition.interface import Interface
from ..._replicated.machine.host import MachineHost
from ..._replicated.machine.machine import Machine
from ..._replicated.machine.mistake_checks import MistakeChecks
from ..._replicated.snapshot.rows import Pacer
from .calls import CallCheck
from .changed_rows import RowCheck
from .findings import Finding, Findings
from .shared_objects import find_shared_objects
from .suspended_handlers import find_suspended_handlers


class MistakeFinder(MistakeChecks):
    """Collects what the checks find in `findings`, and calls `report` once with each."""

    def __init__(self, report: Callable[[Finding], None] = lambda finding: None) -> None:
        self.findings = Findings(report)
        self._call_checks: dict[int, CallCheck] = {}

    @classmethod
    def without_node(cls, machine: Machine) -> MistakeFinder:
        """Attaches a new finder to a machine that has no node, and no state yet."""
        finder = cls()
        host = MachineHost()
        host.mistake_checks = finder
        machine.attach(host)
        return finder

    def check_handlers(self, interfaces: dict[int, Interface]) -> None:
        """Looks in the newest version for alarm handlers that never run."""
        self.findings.add(find_suspended_handlers(interfaces[max(interfaces)]))

    def call_checks(self, interface: Interface) -> CallCheck:
        if interface.version not in self._call_checks:
            self._call_checks[interface.version] = CallCheck(interface, self.findings)
        return self._call_checks[interface.version]

    def row_checks(self, interface: Interface) -> RowCheck:
        return RowCheck(interface, self.findings)

    async def check_shared_objects(self, state: Any) -> None:
        """Looks for objects that are stored twice. No command may run meanwhile."""
        pacer = Pacer()
        for findings in find_shared_objects(state):
            self.findings.add(findings)
            await pacer.rest()
