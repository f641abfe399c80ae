"""Encodes the fields of a state as rows of MessagePack `bin 32` values, splitting large fields into pieces. Every piece
is verified by decoding it again.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Final

from msgspec import msgpack

from .layout import Field, Part
from .read_back import ReadBack
from .replicated import Interface

#: The first byte of every row.
ROW: Final = b"\xc6"
#: The target duration of the work between two yields to the event loop, in seconds.
_YIELD_INTERVAL_S: Final = 0.004
#: The maximum number of items in a piece, and in a piece whose items are loaded one by one.
_MAX_CHUNK_ITEMS: Final = 1 << 16
_MAX_CHUNK_PARTS: Final = 1 << 12

_encode: Final = msgpack.Encoder().encode

#: The value of a field in one part, with the keys that lead to the part. An empty dict of parts is its own leaf, with
#: fewer keys.
Leaf = tuple[tuple[Any, ...], Any]


class Pace:
    """Adapts the number of items per piece, so that a piece takes no longer than `_YIELD_INTERVAL_S` to encode."""

    def __init__(self, most: int, first: int = 16) -> None:
        self.count = first
        self._most = most

    def took(self, seconds: float) -> None:
        if seconds > _YIELD_INTERVAL_S:
            self.count = max(1, self.count // 2)
        elif seconds < _YIELD_INTERVAL_S / 4:
            self.count = min(self._most, self.count * 2)


def row(value: bytes) -> bytes:
    return ROW + len(value).to_bytes(4, "big") + value


def _piece(read_back: ReadBack, field: Field, value: Any) -> bytes:
    """Returns a field or a piece of one as a verified row."""
    return row(b"\x92" + _encode(field.name) + read_back.encode(field, value))


def value_of(interface: Interface, field: Field, state: Any) -> Any:
    """Returns the value of a field that is not inside a dict of parts."""
    attributes = state.__dict__
    for part in field.above:
        attributes = part.of(attributes).__dict__
    return _value(interface, field, attributes)


def _value(interface: Interface, field: Field, attributes: dict[str, Any]) -> Any:
    try:
        return attributes[field.attribute]
    except KeyError:
        raise TypeError(
            f"{interface.cls.__name__}.{field.name} is declared but has no value; run a command that sets it"
        ) from None


def _parts(kind: type, items: Iterator[Any], pace: Pace) -> Iterator[Any]:
    """Yields the items in containers of type `kind`. Yields one empty container if there are no items."""
    yield kind(islice(items, pace.count))
    while part := kind(islice(items, pace.count)):
        yield part


def pieces(read_back: ReadBack, field: Field, kind: type, items: Iterator[Any]) -> Iterator[bytes]:
    """Yields the pieces of a field that is a container of type `kind`."""
    pace = Pace(_MAX_CHUNK_ITEMS)
    for part in _parts(kind, items, pace):
        if len(part) < pace.count:
            yield _piece(read_back, field, part)  # it is the last one
            continue
        begun = time.thread_time()
        data = _piece(read_back, field, part)
        pace.took(time.thread_time() - begun)
        yield data


def written(read_back: ReadBack, field: Field, value: Any) -> Iterator[bytes]:
    """Yields the pieces of a field. Its value must not change meanwhile."""
    kind = type(value)
    if kind is field.kind.container:
        yield from pieces(read_back, field, kind, iter(value.items() if kind is dict else value))
    else:
        yield _piece(read_back, field, value)


# ---- parts stored in a dict ------------------------------------------------------------------------------------------


def leaves(interface: Interface, field: Field, state: Any) -> Iterator[Leaf]:
    """Yields the value of a field in every part that has it."""
    return _leaves(interface, field, state.__dict__, field.above, ())


def _leaves(
    interface: Interface, field: Field, attributes: dict[str, Any], above: tuple[Part, ...], keys: tuple[Any, ...]
) -> Iterator[Leaf]:
    if not above:
        yield keys, _value(interface, field, attributes)
        return
    part, below = above[0], above[1:]
    value = part.of(attributes)
    if part.key is None:
        yield from _leaves(interface, field, value.__dict__, below, keys)
    elif not value:
        yield keys, {}
    else:
        for key, one in value.items():
            attributes = part.checked(one).__dict__
            if below:
                yield from _leaves(interface, field, attributes, below, (*keys, key))
            else:
                yield (*keys, key), _value(interface, field, attributes)


def cut(field: Field, leaf: Leaf, pace: Pace) -> Iterator[tuple[Any, int]]:
    """Yields a leaf's value with its item count. A container is copied into new ones of at most `pace.count` items."""
    keys, value = leaf
    kind: Any = field.own.container
    if kind is None or type(value) is not kind or len(keys) < field.depth:
        yield value, 1
        return
    if len(value) <= pace.count:
        yield value.copy(), 1 + len(value)
        return
    items = iter(value.items() if kind is dict else value)
    while part := kind(islice(items, pace.count)):
        yield part, 1 + len(part)


def pieces_of_parts(read_back: ReadBack, field: Field, values: Iterable[Leaf]) -> Iterator[bytes]:
    """Yields the pieces of a field that is inside a dict of parts."""
    pace = Pace(_MAX_CHUNK_PARTS)
    piece: dict[Any, Any] = {}
    size, is_first = 0, True
    for leaf in values:
        for part, items in cut(field, leaf, pace):
            _put(piece, leaf[0], part)
            size += items
            if size < pace.count:
                continue
            begun = time.thread_time()
            data = _piece(read_back, field, piece)
            pace.took(time.thread_time() - begun)
            yield data
            piece, size, is_first = {}, 0, False
    if piece or is_first:
        yield _piece(read_back, field, piece)


def _put(piece: dict[Any, Any], keys: tuple[Any, ...], value: Any) -> None:
    for key in keys[:-1]:
        piece = piece.setdefault(key, {})
    for key in keys[-1:]:
        if key not in piece:
            piece[key] = value
        elif type(value) is list:
            piece[key].extend(value)
        else:
            piece[key].update(value)
