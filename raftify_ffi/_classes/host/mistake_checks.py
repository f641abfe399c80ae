"""The hooks through which a machine's commands and state are checked for mistakes."""

from ..definition.interface import Interface
from ..definition.signature import Signature
from .findings import Findings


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


class MistakeChecks:
    """This base class checks nothing. `_checks/mistakes/finder.py` has the checks."""

    #: Collects what a machine's own checks find. None if it should run none.
    findings: Findings | None = None

    def call_checks(self, interface: Interface) -> CallChecks:
        """Called with each version that the machine enters or activates."""
        return CallChecks()
