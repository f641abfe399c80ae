"""Job queues and timers."""

# Pickles of earlier releases look for these names here.
lazy from .messages import Counts as Counts
