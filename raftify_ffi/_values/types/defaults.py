"""Inspects the defaults of an application's fields. Their `__eq__` may accept only their own class."""

from typing import Any, Final

import msgspec

from ..._util.canonical import encode, ordered

_CONSTANT_FACTORIES: Final = (list, dict, set, frozenset, tuple, str, bytes, int, float, bool)


def is_constant_factory(factory: object) -> bool:
    """Returns whether a default factory certainly returns the same value on every node."""
    return any(factory is one for one in _CONSTANT_FACTORIES)


def constant_default(default: Any, factory: Any) -> Any:
    """Returns a field's default if it is the same on every node, and otherwise `msgspec.NODEFAULT`."""
    return factory() if is_constant_factory(factory) else default


def encode_default(default: Any) -> bytes | None:
    """Encodes a default by its own type. Returns None if that type is not supported."""
    try:
        return encode(ordered(default, digits=True, offsets=True, models=True))
    except TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError:
        return None


def equals_default(value: object, default: object) -> bool:
    """Returns False for a value that cannot be compared with the default, which is often None."""
    try:
        return bool(value == default)
    except Exception:
        return False
