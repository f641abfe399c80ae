"""Reading log entries and snapshots without their class."""

from ..snapshot.display import shown
from ..snapshot.rows import head_of

__all__ = ["head_of", "shown"]
