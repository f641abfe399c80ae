"""Defines releases of one datastore from source text, so that a test can show each edit."""

import sys
import textwrap
from itertools import count
from types import ModuleType
from typing import Any

_IMPORTS = """
import enum
from dataclasses import dataclass, field
from datetime import datetime, timezone
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

from msgspec import Meta, Struct
from pydantic import BaseModel, Field

from raftify_ffi import Datastore, Index, Outbox, Refused, Replicated, Since, StoredAs, Table, Timed, Unique
from raftify_ffi import command, query
"""
_numbers = count(1)


def load(*sources: str) -> Any:
    """Returns a new module with these parts. It is registered, because annotations are resolved by a module's name."""
    module = ModuleType(f"datastore_release_{next(_numbers)}")
    sys.modules[module.__name__] = module
    text = "\n".join(map(textwrap.dedent, (_IMPORTS, *sources)))
    exec(compile(text, module.__name__, "exec", dont_inherit=True), vars(module))
    return module
