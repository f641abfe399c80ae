"""Arithmetic on the keys of a dict that hold integers."""

from __future__ import annotations

from typing import Final

from ... import Refused
from .._common.values import number_in
from .items import Item, describe_key

#: The integers that MessagePack can store.
_INTEGERS: Final = range(-(1 << 63), 1 << 64)


def incremented(name: str, key: str, item: Item | None, amount: int) -> int:
    """Returns the integer in a key plus `amount`. An absent key counts as 0."""
    before = 0 if item is None else number_in(item.data)
    if type(before) is not int:
        text = f"{describe_key(name, key)} does not hold an integer; set it to one, or delete it"
        raise Refused(text, code="not_an_integer")
    if (total := before + amount) not in _INTEGERS:
        raise Refused(f"{describe_key(name, key)} would exceed 64 bits; set it to a smaller number", code="overflow")
    return total
