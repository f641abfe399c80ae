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
from typing import Annotated, Literal, NamedTuple, NotRequired, TypedDict
import msgspec, pydantic
from raftify_ffi import Datastore, Index, Outbox, Table, Timed, command, query
"""

_numbers = itertools.count()


def load(source: str) -> Any:
    """Returns the module of this source."""
    module = types.ModuleType(f"datastore_release_{next(_numbers)}")
    sys.modules[module.__name__] = module
    exec(compile(HEADER + textwrap.dedent(source), module.__name__, "exec", dont_inherit=True), vars(module))
    return module


def with_printed_markers(source: str, message: str) -> str:
    """Gives the fields of a source the annotations in an error, and keeps their defaults."""
    printed = re.search(r"with a marker:\n\n(.*?)\n\n(class .*)\n\n", message, re.DOTALL)
    assert printed is not None, message

    source = textwrap.dedent(source)
    for block in printed[2].split("\n\n"):
        head, *lines = block.splitlines()
        for line in lines:
            declaration = rf"^({head.removesuffix(':')}\b.*?\n){line.partition(':')[0]}: [^\n]*?(?= = |\n)"
            source = re.sub(
                declaration, rf"\1{line.partition('  #')[0]}", source, count=1, flags=re.DOTALL | re.MULTILINE
            )
    return f"{printed[1]}\n{source}"


def with_printed_migration(source: str, message: str, previous: str) -> str:
    """Replaces the first line of `Desk` by the code in an error. The module that it imports gets the `previous` source."""
    printed = re.search(r"and write:\n\n(import (\w+)\n.*)\n\nCheck `upgrade`", message, re.DOTALL)
    assert printed is not None, message

    sys.modules[printed[2]] = load(previous)
    return re.sub(r"^class Desk\(.*:$", lambda _: printed[1], textwrap.dedent(source), flags=re.MULTILINE)
