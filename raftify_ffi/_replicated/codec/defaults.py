"""Compares the defaults of an application's fields, whose `__eq__` may accept only their own class."""

from __future__ import annotations

from typing import Final

_CONSTANT_FACTORIES: Final = (list, dict, set, frozenset, tuple, str, bytes, int, float, bool)


def is_constant_factory(factory: object) -> bool:
    """Returns whether a default factory certainly returns the same value on every node."""
    return any(factory is one for one in _CONSTANT_FACTORIES)


def equals_default(value: object, default: object) -> bool:
    """Returns False for a value that cannot be compared with the default, which is often None."""
    try:
        return bool(value == default)
    except Exception:
        return False
