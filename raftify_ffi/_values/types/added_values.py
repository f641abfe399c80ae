"""Enum members and `Literal` values that a class version adds. Unlike an added field, such a value has no older
encoding, so an older version can only find it and reject it.
"""

import typing
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import msgspec
from msgspec import inspect as seen
from msgspec import msgpack

from .additions import Path, marked_fields, steps_to_fields, tag_step
from .since import ADDED_MEMBERS, VALUE_MARKER


class AddedValue(NamedTuple):
    """An added value at one place within a type."""

    version: int
    value: Any
    #: Such as `State.CANCELLED`, for messages.
    name: str
    path: Path


def types_within(kind: Any, path: Path = (), since: int = 0) -> Iterator[tuple[Any, Path, int]]:
    """Yields a result of `type_info` and all types within it. Each comes with its path, and with the version that added
    the field around it, or 0. The step `("keys", 0)` selects the keys of a map.
    """
    if (step := tag_step(kind)) is not None:
        path = (*path, step)
    yield kind, path, since

    if isinstance(kind, seen.Metadata):
        yield from types_within(kind.type, path, since)
    elif isinstance(kind, seen.UnionType):
        for member in kind.types:
            yield from types_within(member, path, since)
    elif isinstance(kind, seen.CollectionType):
        yield from types_within(kind.item_type, (*path, ("items", 0)), since)
    elif isinstance(kind, seen.TupleType):
        for index, item in enumerate(kind.item_types):
            yield from types_within(item, (*path, ("index", index)), since)
    elif isinstance(kind, seen.DictType):
        yield from types_within(kind.key_type, (*path, ("keys", 0)), since)
        yield from types_within(kind.value_type, (*path, ("values", 0)), since)
    elif hasattr(kind, "fields"):
        marked = marked_fields(typing.get_origin(kind.cls) or kind.cls)
        for field, step in steps_to_fields(kind):
            _, version = marked.get(field.name, (None, 0))
            yield from types_within(field.type, (*path, step), max(since, version))


def marked_values(kind: seen.Type) -> dict[Any, int]:
    """Returns the version that added each marked value of an enum, or of an annotated `Literal`."""
    if isinstance(kind, seen.EnumType):
        return dict(vars(kind.cls).get(ADDED_MEMBERS, {}))
    if not isinstance(kind, seen.Metadata):
        return {}

    marked = dict(pair for key, pair in (kind.extra or {}).items() if str(key).startswith(VALUE_MARKER))
    allowed = kind.type.values if isinstance(kind.type, seen.LiteralType) else ()
    for value, version in marked.items():
        if value not in allowed:
            marker = f"Since({version}).values({value!r})"
            raise TypeError(
                f"{marker} must annotate a Literal with that value: `Annotated[Literal[…, {value!r}], {marker}]`"
            )
    return marked


def added_values_in(kind: seen.Type) -> Iterator[AddedValue]:
    for inner, path, since in types_within(kind):
        for value, version in marked_values(inner).items():
            if version > since:
                is_enum = isinstance(inner, seen.EnumType)
                name = f"{inner.cls.__name__}.{inner.cls(value).name}" if is_enum else f"the value {value!r}"
                yield AddedValue(version, value, name, path)


def find_value(
    data: Any, values: Sequence[AddedValue], decode: Callable[[Any], Any] = msgpack.decode
) -> tuple[AddedValue, str] | None:
    """Returns one of the values that the encoded data contains, and the error that a decoder without it would report."""
    if not values:
        return None
    try:
        plain = decode(data)
    except TypeError, ValueError, RecursionError, msgspec.MsgspecError:
        return None  # the typed decoder rejects it too

    for one in values:
        for value, place in selected(plain, one.path):
            if type(value) is type(one.value) and value == one.value:
                return one, f"Invalid enum value {value!r}" + (f" - at {place}`" if one.path else "")
    return None


def selected(plain: Any, path: Path, place: str = "`$") -> Iterator[tuple[Any, str]]:
    """Yields the values at a path within untyped data, each with its place in msgspec's notation."""
    if not path:
        yield plain, place
        return

    step, at = path[0]
    inner: list[tuple[Any, str]] = []
    if step == "tag":
        tags = selected(plain, (("index" if at[0] == 0 else "key", at[0]),))
        inner = [(plain, place) for tag, _ in tags if tag == at[1]]
    elif isinstance(plain, dict):
        if step == "keys":
            inner = [(key, f"`key` in {place}") for key in plain]
        elif step == "values":
            inner = [(value, f"{place}[...]") for value in plain.values()]
        elif step == "key" and at in plain:
            inner = [(plain[at], f"{place}.{at}")]
    elif isinstance(plain, (list, tuple)) and step in ("items", "index"):
        inner = [(item, f"{place}[{index}]") for index, item in enumerate(plain) if step == "items" or index == at]

    for value, its_place in inner:
        yield from selected(value, path[1:], its_place)
