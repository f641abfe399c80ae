"""The settings of the interpreter that affect a command, as they were when the node started.

Settings from before the start are part of the program, which every node runs. A later change happens in one process, and
at no defined place in the log, so it must not decide a command's outcome. The store gets its own decimal context. The
other settings are global, so an error that their change causes is a node fault (`host_faults.py`).
"""

from __future__ import annotations

import decimal
import math
import sys
import warnings
from contextvars import Context, ContextVar, copy_context
from typing import Final


class InterpreterSettings:
    """A copy of the current settings."""

    def __init__(self) -> None:
        self._decimal = decimal.getcontext().copy()
        self._warning_filters = tuple(warnings.filters)
        self.recursion_limit = sys.getrecursionlimit()
        #: Python has this limit since 3.10.7, and 0 disables it.
        self.max_int_digits: float = getattr(sys, "get_int_max_str_digits", int)() or math.inf

    def enter(self) -> None:
        """Makes these the settings of the current task, and of the tasks that it starts."""
        decimal.setcontext(self._decimal.copy())
        SETTINGS_AT_START.set(self)

    def query_context(self) -> Context:
        """Returns the context for one query. It runs on one node, so its changes must affect nothing else."""
        context = copy_context()
        context.run(decimal.setcontext, self._decimal.copy())
        return context

    def may_raise(self, warning: Warning) -> bool:
        """Returns whether the filters turn this warning into an error, at least in some modules."""
        for action, message, category, module, line in self._warning_filters:
            if not isinstance(warning, category) or (message is not None and not message.match(str(warning))):
                continue
            if action == "error":
                return True
            if module is None and not line:
                return False
        return False


#: Set in the task that applies commands.
SETTINGS_AT_START: Final[ContextVar[InterpreterSettings | None]] = ContextVar("raftify_settings", default=None)
