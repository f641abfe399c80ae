"""What a machine needs until it has its first state.

The log begins with an initial state, which the first leader proposes (`_node/classes/initial_state.py`). The first
one in the log wins, whichever node wrote it, and later ones are ignored. All nodes therefore start from the same result
of `__init__`, whatever code each of them runs.
"""

from dataclasses import dataclass, field

from .._errors import InvalidConfig
from .._model.store import Applied
from .._util.latch import Latch


@dataclass
class Bootstrap:
    """This node's offer of an initial state, and why its cluster has none yet."""

    #: The first log entry, in case this node bootstraps the cluster. It is emptied once there is a state.
    entry: bytes = b""
    #: The reasons why this node refuses to bootstrap a new cluster.
    problems: list[str] = field(default_factory=list)
    #: The first command that arrived before any state and is not a method call.
    foreign: Applied | None = None
    #: The reason why there is no state yet, if known.
    obstacle: str = ""

    #: Set when this node leads a new cluster and has refused to bootstrap it.
    rejected: Latch[InvalidConfig] = field(default_factory=Latch)
    #: Lets tasks wait until `Machine.has_begun` is true.
    begun: Latch[None] = field(default_factory=Latch)

    def finish(self) -> None:
        """Called when the machine has received a state."""
        self.entry = b""
        self.begun.set(None)
