"""Verifies that a restore can run `__post_init__` on a record that is too large for one step (S30, snapshot pauses).

The hook may change the fields in place, so it must not get the state's own mutable objects. It first gets read-only
views of the large dicts and sets, which cost nothing. If it fails with those, it runs again on a complete copy.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import suppress
from copy import deepcopy
from typing import Any, Final, Protocol, cast

from msgspec import msgpack

from ..._util.models import UNSET_KEY, unset_names
from ..._values.codec.compare import field_names, is_model_class
from ..._values.codec.shapes import Items, Record, Shape
from ..definition.layout import Field
from .read_back import ReadBack

_READING_METHODS: Final = frozenset(("get", "keys", "values", "items", "copy", "issubset", "issuperset", "isdisjoint"))

#: Yields empty bytes between its steps, and returns a copy.
_Steps = Generator[bytes, None, Any]


class Splitter(Protocol):
    """How the snapshot's writer divides values."""

    def parts(self, shape: Shape, value: Any) -> Items | Record | None:
        """Returns the structure of a value that exceeds a batch, or None if it is handled in one step."""

    def restored_batches(self, items: Items, container: Any) -> Iterator[tuple[Any, list[Any]]]:
        """Yields a decoded copy of each batch, or else the key and value of an item that exceeds a batch."""


def has_hook(record: Any) -> bool:
    return hasattr(type(record), "__post_init__") and field_names(type(record)) is not None


def check_hook(read_back: ReadBack, field: Field, splitter: Splitter, shape: Shape, record: Any) -> Iterator[bytes]:
    """Yields empty bytes between its steps. It reports through `read_back`, which may raise."""
    with suppress(Exception):
        strict = ReadBack(read_back.interface, "strict", {}, keeps_zones=read_back.keeps_zones)
        yield from _Copy(strict, field, splitter, True).run(shape, record)
        return
    yield from _Copy(read_back, field, splitter, False).run(shape, record)


class _ReadOnly:
    """A view of a dict or a set, which passes for one in `isinstance`. Any attempt to change it raises."""

    __slots__ = ("_container",)

    def __init__(self, container: Any) -> None:
        self._container = container

    def __getattr__(self, name: str) -> Any:
        if name not in _READING_METHODS:
            raise TypeError(f"{name} may change the container")
        return getattr(self._container, name)

    __class__ = property(lambda self: type(self._container))
    __hash__ = None  # type: ignore[assignment]

    def __len__(self) -> int:
        return len(self._container)

    def __iter__(self) -> Iterator[Any]:
        return cast("Iterator[Any]", iter(self._container))

    def __contains__(self, key: object) -> bool:
        return key in self._container

    def __getitem__(self, key: object) -> Any:
        return self._container[key]

    def __eq__(self, other: object) -> bool:
        return bool(self._container == other)


class _Copy:
    """Builds what a restore would make of a value. The result shares only immutable objects with the value."""

    def __init__(self, read_back: ReadBack, field: Field, splitter: Splitter, uses_views: bool) -> None:
        self._read_back, self._field, self._splitter, self._uses_views = read_back, field, splitter, uses_views
        #: These keep the copied items alive, so that no single step frees them all.
        self._batches: list[Any] = []

    def run(self, shape: Shape, value: Any) -> Iterator[bytes]:
        yield from self._value(shape, value)
        while self._batches:
            self._batches.pop()
            yield b""

    def _value(self, shape: Shape, value: Any) -> _Steps:
        parts = self._splitter.parts(shape, value)
        if isinstance(parts, Items):
            return (yield from self._items(parts, value))
        if isinstance(parts, Record):
            return (yield from self._record(parts, value))
        if isinstance(value, (str, bytes)):
            return value
        return shape.codec.restore(self._read_back.encode(self._field, shape, value, False))

    def _record(self, record: Record, value: Any) -> _Steps:
        copies: dict[Any, Any] = {}
        if (names := field_names(type(value))) is not None:
            for name in names:
                inner, shape = getattr(value, name), record.attributes.get(name)
                # A field that the active version lacks has no shape.
                copies[name] = deepcopy(inner) if shape is None else (yield from self._value(shape, inner))
            if is_model_class(type(value)):
                copies[UNSET_KEY] = unset_names(value)
            return self._read_back.construct(self._field, value, copies)
        for key, shape, inner in record.fields:
            copies[msgpack.decode(key) if key else len(copies)] = yield from self._value(shape, inner)
        return copies if record.is_map else tuple.__new__(type(value), (*copies.values(), *value[len(copies) :]))

    def _items(self, items: Items, value: Any) -> _Steps:
        if items.fixed and type(value) in (tuple, frozenset):
            return value
        if items.fixed and type(value) in (dict, set) and self._uses_views:
            return _ReadOnly(value)
        copy: Any = {} if items.key is not None else set() if type(value) is set else []
        add: Callable[[Iterable[Any]], None] = copy.extend if type(copy) is list else copy.update
        for batch, large in self._splitter.restored_batches(items, value):
            if large:
                item = yield from self._value(items.value, large[-1])
                batch = [item] if items.key is None else {large[0]: item}
            add(batch)
            self._batches.append(batch)
            yield b""
        return tuple(copy) if type(value) is tuple else copy
