"""Reading log entries and snapshots without their class."""

from ..datastore.display import changes_of
from ..snapshot.display import shown
from ..snapshot.rows import head_of

__all__ = ["changes_of", "head_of", "shown"]
