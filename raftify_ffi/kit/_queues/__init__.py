"""Job queues and timers."""

from .state import Counts

# Pickles of earlier releases look for these classes here.
__all__ = ["Counts"]
