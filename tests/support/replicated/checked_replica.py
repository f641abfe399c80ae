"""A `Replica` that looks for mistakes in its class, as a node does."""

from raftify_ffi._checks.mistakes.finder import MistakeFinder
from raftify_ffi._deterministic.checks.shared_objects import check_shared_objects
from raftify_ffi._machine.base import Machine
from raftify_ffi._new_machine import new_machine

from .replica import Replica


class CheckedReplica(Replica):
    def _new_machine(self) -> Machine:
        machine = new_machine(self._make())
        self._finder = MistakeFinder.without_node(machine)
        return machine

    def check_handlers(self) -> None:
        self._finder.check_handlers(self.machine.declared)

    async def check_shared_objects(self) -> None:
        await check_shared_objects(self.state, self._finder.findings)

    def warnings(self) -> list[str]:
        """Returns what was found since the last restart."""
        return self._finder.findings.texts()
