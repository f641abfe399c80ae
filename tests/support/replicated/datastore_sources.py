"""Builds the releases of a datastore from source, and applies the advice of their errors."""

import itertools
import re
import sys
import textwrap
import types
from typing import Any

HEADER = """
import enum
from dataclasses import dataclass, field
from datetime import date, datetime
from decimal import Decimal
from typing import Annotated, Literal, NamedTuple
import msgspec, pydantic
from raftify_ffi import Datastore, Table, Timed, command, query
"""

_numbers = itertools.count()


def load(source: str) -> Any:
    """Returns the module of this source."""
    module = types.ModuleType(f"datastore_release_{next(_numbers)}")
    sys.modules[module.__name__] = module
    exec(compile(HEADER + textwrap.dedent(source), module.__name__, "exec", dont_inherit=True), vars(module))
    return module


def with_printed_migration(source: str, message: str) -> str:
    """Replaces the first line of `Desk` by the code in an error, as the error says."""
    printed = re.search(r"with this:\n\n(.*)\n\nCheck `upgrade`", message, re.DOTALL)
    assert printed is not None, message
    return re.sub(r"^class Desk\(.*:$", lambda _: printed[1], textwrap.dedent(source), flags=re.MULTILINE)
