"""`kit_part`: what every part of the kit declares to the layers below it."""

from __future__ import annotations

from typing import Any, TypeVar

from ..._replicated.replicated import declared_fields_only

T = TypeVar("T", bound=type[Any])


def kit_part(cls: T) -> T:
    """Makes a part reject undeclared fields, and price its own large calls for the leader (`size/admission.py`)."""
    cls.__raftify_price__ = staticmethod(_price)
    declared_fields_only(cls)
    return cls


def _price(*call: Any) -> tuple[int, int]:
    from .call_cost import price  # clients never need it

    return price(*call)
