"""Job queues and timers."""

from .messages import Counts

# Pickles of earlier releases look for these classes here.
__all__ = ["Counts"]
