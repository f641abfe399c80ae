"""The hooks through which a machine has its code checked (S29, changed code)."""

from typing import Any

from ..definition.interface import Interface


def command_name(kind: str, name: str) -> str:
    """Returns the name under which a command of this class or part is compared."""
    return f"{kind}.{name}"


class CodeChecks:
    """Compares the application's code with other code that has applied the log.

    This base class accepts any code. In `_node/classes/changed_code.py`, the methods that check raise
    `WrongDirectory` to stop the node.
    """

    #: Whether `check_cluster` must pass before the next entry is applied.
    needs_cluster = False
    #: The last index that an earlier run may have applied with different code.
    replays_until = 0

    async def check_cluster(self, version: int, index: int) -> None:
        """Waits until the code has been compared with the cluster's, unless this entry is replayed."""

    async def check_snapshot(self, version: int) -> None:
        """Like `check_cluster`, before a snapshot is installed."""

    def check_state(self, interface: Interface, head: dict[str, Any]) -> None:
        """Called before a snapshot or the initial state replaces the state."""

    def record_restore(self) -> None:
        """Called after a snapshot or the initial state has replaced the state."""

    def check_replay(self, name: str, index: int) -> None:
        """Called before each command up to `replays_until`, with its `command_name`."""

    def check_activation(self, version: int, index: int) -> None:
        """Called before a version is activated."""

    def record_activation(self, version: int, index: int, *, has_failed: bool) -> None:
        """Called with the outcome of an activation, but not after a fault of this node."""

    def obstacle_to(self, version: int) -> str:
        """Returns why the members are not ready for a version, or `""`. Any thread may call it."""
        return ""
