"""Runs the checks for mistakes on one machine, with or without a node."""

from collections.abc import Callable

from ..._classes.definition.interface import Interface
from ..._classes.host.findings import Finding, Findings
from ..._classes.host.machine_host import MachineHost
from ..._classes.host.mistake_checks import MistakeChecks
from ..._machine.base import Machine
from .suspended_handlers import find_suspended_handlers
lazy from .calls import CallCheck


class MistakeFinder(MistakeChecks):
    """Collects what the checks find in `findings`, and calls `report` once with each."""

    findings: Findings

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

    def load_call_checks(self) -> None:
        """Completes the lazy import. While an entry is applied, a lack of file descriptors would stop the node."""
        _ = CallCheck

    def call_checks(self, interface: Interface) -> CallCheck:
        if interface.version not in self._call_checks:
            self._call_checks[interface.version] = CallCheck(interface, self.findings)
        return self._call_checks[interface.version]
