"""Reads the value of a field from a state. A field inside a dict of parts reads as a dict of its values."""

from collections.abc import Iterator
from itertools import batched, chain
from operator import itemgetter
from typing import Any, Final

from ..definition.layout import Field, Part

_PARTS_PER_BATCH: Final = 1024


def value_of(owner: str, field: Field, attributes: dict[str, Any], above: tuple[Part, ...]) -> Any:
    """Returns the field's value below an object with these attributes. `owner` names the class in errors."""
    for depth, part in enumerate(above, 1):
        value = part.of(attributes)
        if part.key is not None:
            return PartValues(owner, field, part, value, above[depth:])
        attributes = value.__dict__
    try:
        return attributes[field.attribute]
    except KeyError:
        raise TypeError(f"{owner}.{field.name} is declared but has no value; run a command that sets it") from None


def owners(state: Any, above: tuple[Part, ...], keys: tuple[Any, ...] = ()) -> Iterator[tuple[tuple[Any, ...], Any]]:
    """Yields each object at the end of a path of parts, after the keys that lead to it. None stands for an empty dict."""
    if not above:
        yield keys, state
        return
    part = above[0]
    value = part.of(state.__dict__)
    if part.key is None:
        yield from owners(value, above[1:], keys)
    elif not value:
        yield keys, None
    else:
        for key, one in value.items():
            yield from owners(part.checked(one), above[1:], (*keys, key))


def nested(keys: tuple[Any, ...], value: Any) -> Any:
    """Returns the row that holds one object's value."""
    for key in reversed(keys):
        value = {key: value}
    return value


class PartValues:
    """A read-only view that maps the key of each part to its value of one field."""

    __slots__ = ("_below", "_field", "_owner", "_part", "_parts")

    def __init__(self, owner: str, field: Field, part: Part, parts: dict[Any, Any], below: tuple[Part, ...]) -> None:
        self._owner, self._field, self._part, self._parts, self._below = owner, field, part, parts, below

    def __len__(self) -> int:
        return len(self._parts)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._parts)

    def values(self) -> Iterator[Any]:
        return chain.from_iterable(map(self._values_of, batched(self._parts.values(), _PARTS_PER_BATCH)))

    def _values_of(self, parts: tuple[Any, ...]) -> list[Any]:
        if not self._below and set(map(type, parts)) == {self._part.cls}:
            try:
                return list(map(itemgetter(self._field.attribute), map(vars, parts)))
            except KeyError:
                pass  # the slow path names the field
        return [value_of(self._owner, self._field, vars(self._part.checked(one)), self._below) for one in parts]
