"""The ways in which Python versions present the same source differently to `code_walk.py`.

Release 0.2.0 hashed what its interpreter showed. Its nodes announce and have stored those hashes, so a node computes the
hash for each of these variants, whichever Python it runs.
"""

import enum
import sys
from collections.abc import Callable
from types import DynamicClassAttribute
from typing import Any, Final, NamedTuple


class Quirks(NamedTuple):
    """The behaviour of a range of Python versions."""

    #: Whether an enum class holds a member only through a descriptor, given the inherited attributes of that name.
    hides_member: Callable[[list[Any]], bool]
    #: Whether an alias such as `Bag[int]` passes for a class.
    alias_is_class: bool = False

    def shows_member(self, cls: type[enum.Enum], name: str) -> bool:
        return not self.hides_member([vars(base)[name] for base in cls.__mro__[1:] if name in vars(base)])


def _has_dynamic_attribute(inherited: list[Any]) -> bool:
    return any(isinstance(one, DynamicClassAttribute) for one in inherited)


def _has_property(inherited: list[Any]) -> bool:
    return any(hasattr(one, "fget") for one in inherited)


def _has_descriptor(inherited: list[Any]) -> bool:
    return any(hasattr(one, method) for one in inherited for method in ("__get__", "__set__", "__delete__"))


#: The behaviour from each Python version on. Fingerprints store their hashes in this order.
_BY_VERSION: Final = {
    (3, 10): Quirks(_has_dynamic_attribute, alias_is_class=True),
    (3, 11): Quirks(_has_dynamic_attribute),
    (3, 11, 3): Quirks(_has_property),
    (3, 12): Quirks(_has_descriptor),
}
ALL_QUIRKS: Final = tuple(_BY_VERSION.values())
OWN_QUIRKS: Final = _BY_VERSION[max(version for version in _BY_VERSION if version <= sys.version_info)]
