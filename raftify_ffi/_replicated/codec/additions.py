"""`Since`, and the conversion of encoded values between the versions of a class.

An added argument or dataclass field is one more key in a MessagePack map. So the encoding of an older version is that of
the newest one without those keys. The conversion works on the bytes and leaves all others as they are, because nodes
that run the older code must produce the same results and read the same snapshots.
"""

from __future__ import annotations

import dataclasses
import functools
import typing
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Annotated, Any, Final, NamedTuple

import msgspec
from msgspec import inspect as seen
from msgspec import msgpack

from ..._util.canonical import ordered

_encode: Final = msgpack.Encoder().encode
_read_record: Final = msgpack.Decoder(dict[str, msgspec.Raw]).decode
_read_array: Final = msgpack.Decoder(list[msgspec.Raw]).decode

#: The steps that lead into an encoded value: `("key", name)` and `("index", number)` select one entry of a map or an
#: array, and `("values", 0)` and `("items", 0)` select all. `("tag", (key or index, tag))` only passes a tagged Struct.
Path = tuple[tuple[str, Any], ...]


@dataclasses.dataclass(frozen=True)
class Since:
    """Marks a field or an argument as added in a version of a `Replicated` class.

    Use it on a field of the class, of a part or of a dataclass, or on an argument of a command or query. It needs a
    default, which existing data and the calls of older clients get. Until the version is active, it always starts with
    that default, and what a command stores in it is discarded when the command ends.

    Example:
        ```python
        class Accounts(Replicated, version=2):
            deposits: Annotated[int, Since(2)] = 0

            @command
            def deposit(self, name: str, note: Annotated[str, Since(2)] = "") -> None: ...
        ```
    """

    version: int

    def __post_init__(self) -> None:
        if type(self.version) is not int or self.version < 2:
            raise TypeError(f"Since({self.version!r}): the version must be an integer of at least 2")


class Default(msgspec.Struct, frozen=True, array_like=True):
    """The encoded value that an added key gets in each map at `path`. A state's head stores these."""

    version: int
    path: Path
    name: str
    data: bytes


class Addition(NamedTuple):
    """An added field or argument within a type."""

    default: Default
    annotation: Any
    #: The encoded default in the newest version. `default` lacks the fields that were added to it later.
    complete: bytes
    #: The dataclass that has the field. None for an argument, or a field of a `Replicated` class.
    cls: type[Any] | None = None

    @property
    def version(self) -> int:
        return self.default.version

    @property
    def name(self) -> str:
        return self.default.name

    def below(self, *steps: tuple[str, Any]) -> Addition:
        return self._replace(default=msgspec.structs.replace(self.default, path=(*steps, *self.default.path)))

    def is_default(self, data: msgspec.Raw) -> bool:
        if bytes(data) == self.default.data:
            return True
        return bool(
            msgpack.decode(data, type=self.annotation) == msgpack.decode(self.default.data, type=self.annotation)
        )


class NotDefault(Exception):
    """A value cannot be expressed in an older version."""

    def __init__(self, addition: Addition) -> None:
        self.addition = addition


# ---- declarations ----------------------------------------------------------------------------------------------------


def split_marker(annotation: Any, marker: Any = Since) -> tuple[Any, Any]:
    """Splits an annotation into its type and its marker, which is None if it has none."""
    metadata = annotation.__metadata__ if typing.get_origin(annotation) is Annotated else ()
    found = next((one for one in metadata if isinstance(one, marker)), None)
    if found is None:
        return annotation, None
    kept = (annotation.__origin__, *(one for one in metadata if one is not found))
    return (Annotated[kept] if len(kept) > 1 else kept[0]), found


def reject_misplaced(annotation: Any) -> None:
    """Raises `TypeError` for a marker inside a type, where it would be ignored."""
    if isinstance(annotation, Since) or annotation is Since:
        raise TypeError(
            "Since(…) must wrap the whole type of a field or an argument, once: `Annotated[int | None, Since(2)]`"
        )
    for inner in typing.get_args(annotation):
        reject_misplaced(inner)


def marked_fields(cls: type[Any]) -> dict[str, tuple[Any, int]]:
    """Returns the type and version of each added field of a dataclass."""
    hints: dict[str, Any] = {}
    with suppress(Exception):  # msgspec resolves them too, and reports what is wrong
        hints = typing.get_type_hints(cls, include_extras=True)
    found = {}
    for name, hint in hints.items():
        annotation, marker = split_marker(hint)
        reject_misplaced(annotation)
        if marker is not None:
            found[name] = annotation, marker.version
    if found and not dataclasses.is_dataclass(cls):
        raise TypeError(
            f"{cls.__name__}.{next(iter(found))}: Since(…) can only add fields to dataclasses; to change {cls.__name__}, "
            "keep the old classes and name the old version with `before=`"
        )
    return found


def factory_of(field: dataclasses.Field[Any]) -> Callable[[], Any] | None:
    """Returns a function that returns the default of a dataclass field, or None if it has none."""
    if field.default_factory is not dataclasses.MISSING:
        return field.default_factory
    return None if field.default is dataclasses.MISSING else lambda: field.default


def added(
    where: str, name: str, version: int, annotation: Any, factory: Callable[[], Any] | None, inner: Iterable[Addition]
) -> list[Addition]:
    """Returns an addition, followed by those of `inner`, the additions within its type, that are newer. Raises
    `TypeError` unless its default is valid and always the same.
    """
    if factory is None:
        raise TypeError(
            f"{where} is added in version {version}, so it needs a default for existing data and older callers: "
            f"`{name}: Annotated[…, Since({version})] = …`"
        )
    try:
        values = [msgpack.decode(_canonical(factory()), type=annotation) for _ in range(2)]
    except (TypeError, ValueError, OverflowError, msgspec.MsgspecError) as error:
        raise TypeError(f"{where}: the default does not match the type: {error}") from None
    data, again = map(_canonical, values)
    if data != again:
        raise TypeError(f"{where}: the default must be the same on every node, but its factory returns other values")
    newer = [one for one in inner if one.version > version]
    addition = Addition(Default(version, (), name, strip(data, newer)), annotation, data)
    return [addition, *(one.below(("key", name)) for one in newer)]


def _canonical(value: Any) -> bytes:
    return _encode(ordered(value, offsets=True))


def additions_in(kind: Any) -> Iterator[Addition]:
    """Yields the added dataclass fields within a type, which is given as msgspec's `type_info`."""
    if isinstance(kind, seen.Metadata):
        yield from additions_in(kind.type)
    elif isinstance(kind, seen.UnionType):
        for member in kind.types:
            yield from additions_in(member)
    elif isinstance(kind, (seen.SetType, seen.FrozenSetType)):
        _reject_in_key(kind.item_type)
    elif isinstance(kind, (seen.ListType, seen.VarTupleType)):
        yield from (one.below(("items", 0)) for one in additions_in(kind.item_type))
    elif isinstance(kind, seen.TupleType):
        for index, item in enumerate(kind.item_types):
            yield from (one.below(("index", index)) for one in additions_in(item))
    elif isinstance(kind, seen.DictType):
        _reject_in_key(kind.key_type)
        yield from (one.below(("values", 0)) for one in additions_in(kind.value_type))
    elif isinstance(kind, seen.DataclassType):
        yield from _of_dataclass(kind)
    elif isinstance(kind, (seen.StructType, seen.NamedTupleType, seen.TypedDictType)):
        is_array = isinstance(kind, seen.NamedTupleType) or getattr(kind, "array_like", False)
        tag = getattr(kind, "tag", None)
        tagged = [] if tag is None else [("tag", (0 if is_array else getattr(kind, "tag_field", None), tag))]
        for index, field in enumerate(kind.fields, start=len(tagged)):
            step = ("index", index) if is_array else ("key", field.encode_name)
            yield from (one.below(*tagged, step) for one in additions_in(field.type))


def _of_dataclass(kind: seen.DataclassType) -> Iterator[Addition]:
    cls: Any = typing.get_origin(kind.cls) or kind.cls
    marked = marked_fields(cls)
    for field in kind.fields:
        inner = additions_in(field.type)
        if field.name not in marked:
            yield from (one.below(("key", field.name)) for one in inner)
            continue
        annotation, version = marked[field.name]
        factory = factory_of(cls.__dataclass_fields__[field.name])
        first, *rest = added(f"{cls.__name__}.{field.name}", field.name, version, annotation, factory, inner)
        yield first._replace(cls=cls)
        yield from rest


def _reject_in_key(kind: seen.Type) -> None:
    for one in additions_in(kind):
        raise TypeError(
            f"the added field {one.name} is part of a set member or a dict key, so it would change which values are equal; "
            "keep the old classes and name the old version with `before=`"
        )


# ---- conversion ------------------------------------------------------------------------------------------------------


def strip(data: Any, additions: Iterable[Addition], *, only_defaults: bool = False) -> bytes:
    """Removes the added keys. With `only_defaults`, raises `NotDefault` instead of dropping another value."""

    def remove(addition: Addition, record: dict[str, msgspec.Raw]) -> None:
        value = record.pop(addition.name, None)
        if only_defaults and value is not None and not addition.is_default(value):
            raise NotDefault(addition)

    for one in sorted(additions, key=lambda one: -one.version):
        data = _edited(data, one.default.path, functools.partial(remove, one))
    return bytes(data)


def fill(data: Any, defaults: Iterable[Default], active: int | None = None) -> Any:
    """Adds the missing keys, oldest first. Raises `ValueError` if a key that is newer than `active` is present, with the
    text that the older code has for it.
    """

    def add(default: Default, record: dict[str, msgspec.Raw]) -> None:
        if default.name not in record:
            record[default.name] = msgspec.Raw(default.data)
        elif active is not None and default.version > active:
            name = default.name
            raise ValueError(
                f"unknown or missing: {name}" if default.path else f"Object contains unknown field `{name}`"
            )

    for one in defaults:
        data = _edited(data, one.path, functools.partial(add, one))
    return data


def _edited(data: Any, path: Path, edit: Callable[[dict[str, msgspec.Raw]], None]) -> Any:
    """Calls `edit` on each map at `path`. A value of another shape stays as it is: it is another member of a union, or
    the decoder will reject it.
    """
    at: Any
    entries: Any
    selected: Any
    (step, at), rest = path[0] if path else ("", 0), path[1:]
    try:
        if step == "values":
            header, entries = _map_as_array(bytes(data))
        elif step in ("items", "index") or (step == "tag" and at[0] == 0):
            entries = _read_array(data)
        else:
            entries = _read_record(data)
        selected = entries[at] if step in ("key", "index") else entries[at[0]] if step == "tag" else None
    except (LookupError, ValueError, msgspec.MsgspecError):
        return data
    if step == "tag":
        return _edited(data, rest, edit) if msgpack.decode(selected) == at[1] else data
    if step == "values":
        entries[1::2] = [_edited(value, rest, edit) for value in entries[1::2]]
        return b"".join([header, *entries])
    if step == "items":
        entries = [msgspec.Raw(_edited(item, rest, edit)) for item in entries]
    elif step:
        entries[at] = msgspec.Raw(_edited(selected, rest, edit))
    else:
        edit(entries)
    return _encode(entries)


def _map_as_array(data: bytes) -> tuple[bytes, list[msgspec.Raw]]:
    """Returns the header of an encoded map, and its keys and values in turn, still encoded."""
    if data[0] >> 4 == 0x8:
        size, count = 1, data[0] & 0xF
    else:
        size = {0xDE: 3, 0xDF: 5}[data[0]]
        count = int.from_bytes(data[1:size], "big")
    if count > len(data):
        raise ValueError("the map is truncated")
    return data[:size], _read_array(b"\xdd" + (2 * count).to_bytes(4, "big") + data[size:])
