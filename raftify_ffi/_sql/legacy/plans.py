"""Decides which statements may run on the event loop, and finds the tables that a query reads.

Moving a small statement to a thread costs more than running it. So a statement that has run on a thread before may run
on the loop if its bytecode has no step that can take long, and calls no Python code. The second condition matters
because `sqlite3` swallows exceptions in callbacks, even if a signal handler raised them.
"""

import operator
import sqlite3
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

from ..._apply.faults import is_node_fault

#: How long SQL may block the event loop, and the number of SQLite steps between checks of the clock.
LOOP_TIME_LIMIT_S: Final = 0.01
_CLOCK_CHECK_STEPS: Final = 500

_VIRTUAL_OPCODES: Final = frozenset(("VOpen", "VUpdate", "VBegin"))
_SLOW_OPCODES: Final = frozenset(("Clear", "Concat", "Count", "Destroy", "IntegrityCk", *_VIRTUAL_OPCODES))
_FUNCTION_OPCODES: Final = frozenset(("Function", "PureFunc", "AggStep"))
_CHEAP_FUNCTIONS: Final = frozenset(
    ("abs", "avg", "count", "length", "lower", "max", "min", "nullif", "round", "substr", "sum", "total", "upper")
)
#: The functions whose result can change although no table has.
_VOLATILE_PREFIXES: Final = ("random", "date", "time", "current_", "julianday", "strftime", "unixepoch")


class Plan(NamedTuple):
    """What the bytecode of a statement does."""

    is_quick: bool
    #: The root pages of the tables and indexes that it reads. None if its result depends on anything else.
    root_pages: frozenset[int] | None


def plan_of(db: sqlite3.Connection, sql: str, parameters: Any) -> Plan:
    """Inspects a statement, including its triggers, constraints and defaults."""
    try:
        program = db.execute(f"EXPLAIN {sql}", parameters).fetchall()
    except (sqlite3.Error, sqlite3.Warning, ValueError) as error:
        if is_node_fault(error):
            raise  # SQLite may have rolled the transaction back, and later statements would commit on their own
        return Plan(False, None)
    opcodes = {step[1] for step in program}
    functions = {str(step[5]).partition("(")[0] for step in program if step[1] in _FUNCTION_OPCODES}
    is_volatile = opcodes & _VIRTUAL_OPCODES or any(name.startswith(_VOLATILE_PREFIXES) for name in functions)
    pages = frozenset(step[3] for step in program if step[1] in ("OpenRead", "ReopenIdx"))
    return Plan(not opcodes & _SLOW_OPCODES and functions <= _CHEAP_FUNCTIONS, None if is_volatile else pages)


def limit_time(db: sqlite3.Connection, deadline: float) -> None:
    """Interrupts the connection's statements after a deadline. The handler consists of C functions only, so no signal
    handler can run inside it."""
    is_late: Callable[[], Any] = map(partial(operator.lt, deadline), iter(time.monotonic, None)).__next__
    db.set_progress_handler(is_late, _CLOCK_CHECK_STEPS)
