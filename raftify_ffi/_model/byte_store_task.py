"""Marks the task that runs a byte-level store, whose entries have no library format.

The `Replicated` objects that such a store uses must behave as they did in its old entries (`_context/moment.py`).
"""

from contextvars import ContextVar
from typing import Final

RUNS_BYTE_STORE: Final = ContextVar("raftify_runs_byte_store", default=False)
