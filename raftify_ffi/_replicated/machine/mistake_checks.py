"""The hooks through which a machine's commands and state are checked for mistakes."""

from typing import Any

from ..definition.interface import Interface
from ..definition.signature import Signature
from ..table.row_log import RowLog


class CallChecks:
    """Observes the calls that the methods of one class version make. This base class observes none."""

    #: Whether any command may be observed.
    has_commands = False

    def __init__(self) -> None:
        #: The methods that are no longer observed.
        self.finished: set[str] = set()

    def begin_command(self, command: Signature) -> None:
        """Called before a command that is not in `finished`."""

    def begin_activation(self, name: str) -> None:
        """Called before `upgrade` or an `on_activation` method."""

    def end(self) -> None:
        """Called when that method has returned or raised."""


class RowChecks:
    """Watches how the commands of one class version use the rows of tables. This base class watches none."""

    #: Whether any table is watched.
    has_tables = False

    def __init__(self) -> None:
        #: The rows that the running command has used.
        self.log = RowLog()
        #: The commands that are no longer watched.
        self.finished: set[str] = set()

    def after_command(self, command: str, state: Any) -> None:
        """Called when a command that has used rows has returned."""

    def count_run(self, command: str) -> None:
        """Called when a command that has used rows has raised."""


class MistakeChecks:
    """This base class checks nothing. `_checks/mistakes/finder.py` has the checks."""

    def call_checks(self, interface: Interface) -> CallChecks:
        """Called with each version that the machine enters or activates."""
        return CallChecks()

    def row_checks(self, interface: Interface) -> RowChecks:
        """Called with each version and library format that the machine enters."""
        return RowChecks()

    async def check_shared_objects(self, state: Any) -> None:
        """Called before a snapshot. No command runs meanwhile."""
