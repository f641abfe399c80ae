"""`kit_part`: what every part of the kit declares to the layers below it."""

from __future__ import annotations

from typing import Any, TypeVar

from ..._replicated.formats import BOOKKEEPING_EVICTION_FORMAT
from ..._replicated.methods import Command
from ..._replicated.replicated import Replicated, declared_fields_only
from ..._replicated.timed import Timed

T = TypeVar("T", bound=type[Any])


def is_evictable(part: Replicated) -> bool:
    """Returns whether every member knows the commands that evict a part's bookkeeping."""
    return part.raft._format >= BOOKKEEPING_EVICTION_FORMAT


def kit_part(cls: T) -> T:
    """Makes a part reject undeclared fields. Raises `TypeError` unless each of its commands declares its cost."""
    for name, method in vars(cls).items():
        if isinstance(method, Command) and method.cost is None and method.home is not Timed:
            raise TypeError(f"{cls.__name__}.{name} must declare the memory that it needs; decorate it with @costs(…)")
    declared_fields_only(cls)
    return cls
