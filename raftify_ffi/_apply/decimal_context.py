"""Gives a store the decimal context that the program had when the node started.

A later change by the host happens in one process, so it must not affect the store's results.
"""

import decimal
from contextvars import Context, copy_context


class DecimalContext:
    """A copy of the current decimal context."""

    def __init__(self) -> None:
        self._original = decimal.getcontext().copy()

    def enter(self) -> None:
        """Makes this the decimal context of the current task, and of the tasks that it starts."""
        decimal.setcontext(self._original.copy())

    def query_context(self) -> Context:
        """Returns the current context variables with this decimal context, for one query.

        Both are copies: a query runs on one node, so its changes must affect nothing else.
        """
        context = copy_context()
        context.run(decimal.setcontext, self._original.copy())
        return context
