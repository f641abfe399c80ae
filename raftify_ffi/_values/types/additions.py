"""The conversion of encoded values between the versions of a class, by the `Since` markers in its types.

An added argument or field is one more key in a MessagePack map, or one more item at the end of an array. So the encoding
of an older version is that of the newest one without those. The conversion works on the bytes and leaves all others as they are, because nodes
that run the older code must produce the same results and read the same snapshots.
"""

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
from ..._util.models import UNSET_KEY
from ..codec.coders import decoder
from ..codec.zones import without_zones
from .defaults import equals_default
from .record_hints import record_hints
from .since import Since
from .type_info import ModelType, annotation_of, objects_in, slow_patterns_in, type_info, without_patterns

_encode: Final = msgpack.Encoder().encode
_read_record: Final = msgpack.Decoder(dict[str, msgspec.Raw]).decode
_read_names: Final = msgpack.Decoder(list[str]).decode
_read_array: Final = msgpack.Decoder(list[msgspec.Raw]).decode

#: These may wrap the type of a TypedDict's key. They come from `typing` or from `typing_extensions`.
_RECORD_KINDS: Final = (seen.DataclassType, seen.StructType, seen.NamedTupleType, seen.TypedDictType)

#: The steps that lead into an encoded value: `("key", name)` and `("index", number)` select one entry of a map or an
#: array, and `("values", 0)` and `("items", 0)` select all. `("tag", (key or index, tag))` only passes a tagged Struct.
Path = tuple[tuple[str, Any], ...]
#: Ends the path of a field that is added to a pydantic model, whose list of unset fields must be converted too.
IN_MODEL: Final = ("model", 0)


class Default(msgspec.Struct, frozen=True, array_like=True):
    """The encoded value that an added key gets in each map at `path`. A state's head stores these."""

    version: int
    path: Path
    name: str
    #: Empty for a key of a TypedDict, which is absent by default.
    data: bytes
    #: The field's position, if its record is encoded as an array.
    index: int | None = None

    @property
    def place(self) -> bytes:
        """Identifies the field. It is the same for a default that was read from a head, whose tuples may be lists."""
        return _encode((self.path, self.name))

    @property
    def is_in_model(self) -> bool:
        return bool(self.path) and self.path[-1][0] == IN_MODEL[0]


class Addition(NamedTuple):
    """An added field or argument within a type."""

    default: Default
    annotation: Any
    #: The encoded default in the newest version. `default` lacks the fields that were added to it later.
    complete: bytes
    #: The record class that has the field, and the field's name in Python. None for an argument, or a field of a
    #: `Replicated` class.
    cls: type[Any] | None = None
    attribute: str = ""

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
        if not self.default.data:
            return False
        decode = _decoder_of(self.annotation)
        return equals_default(decode(without_zones(data)), decode(self.default.data))


def _decoder_of(annotation: Any) -> Callable[[Any], Any]:
    try:
        return _cached_decoder(annotation)
    except TypeError:  # an annotation need not be hashable
        return decoder(annotation)


_cached_decoder: Final = functools.lru_cache(maxsize=256)(decoder)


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
    """Returns the type and version of each added field of a record class."""
    hints: dict[str, Any] = {}
    with suppress(Exception):  # `type_info` reports what is wrong with a record, and other classes need not resolve
        hints = record_hints(cls).types

    found = {}
    for name, hint in hints.items():
        annotation, marker = split_marker(hint)
        reject_misplaced(annotation)
        if marker is not None:
            found[name] = annotation, marker.version
    return found


def factory_of(field: dataclasses.Field[Any]) -> Callable[[], Any] | None:
    """Returns a function that returns the default of a dataclass field, or None if it has none."""
    if field.default_factory is not dataclasses.MISSING:
        return field.default_factory
    return None if field.default is dataclasses.MISSING else lambda: field.default


def added(
    where: str, name: str, version: int, annotation: Any, factory: Callable[[], Any] | None, inner: Iterable[Addition]
) -> list[Addition]:
    """Returns an addition, followed by the newer additions within its type, which `inner` lists. Raises
    `TypeError` unless its default is valid and always the same.
    """
    if factory is None:
        raise TypeError(
            f"{where} is added in version {version}, so it needs a default for existing data and older callers: "
            f"`{name}: Annotated[…, Since({version})] = …`"
        )
    try:
        info = type_info(annotation)
        decode, canonical = decoder(annotation, info), functools.partial(_canonical, info)
        values = [decode(canonical(factory())) for _ in range(2)]
    except (TypeError, ValueError, OverflowError, msgspec.MsgspecError) as error:
        raise TypeError(f"{where}: the default does not match the type: {error}") from None
    data, again = map(canonical, values)
    if data != again:
        raise TypeError(f"{where}: the default must be the same on every node, but its factory returns other values")
    newer = [one for one in inner if one.version > version]
    addition = Addition(Default(version, (), name, strip(data, newer)), annotation, data)
    return [addition, *(one.below(("key", name)) for one in newer)]


def _canonical(info: seen.Type, value: Any) -> bytes:
    return _encode(ordered(value, offsets=True, models=objects_in(info) or True))


def additions_in(kind: Any) -> Iterator[Addition]:
    """Yields the added fields of the records within a type, which is given as msgspec's `type_info`."""
    return _within(kind, _of_record)


def unknown_items_in(kind: Any) -> Iterator[Addition]:
    """Yields an addition for the items that a later version may have appended to each NamedTuple within a type."""

    def of_record(record: Any) -> Iterator[Addition]:
        if isinstance(record, seen.NamedTupleType):
            yield Addition(Default(0, (), "", b"", len(record.fields)), None, b"")
        for field, step in steps_to_fields(record):
            yield from (one.below(step) for one in _within(field.type, of_record))

    return _within(kind, of_record)


def _within(kind: Any, of_record: Callable[[Any], Iterator[Addition]]) -> Iterator[Addition]:
    """Yields the results of `of_record` for the outermost records within a type, with their paths."""
    if isinstance(kind, seen.Metadata):
        yield from _within(kind.type, of_record)
    elif isinstance(kind, seen.UnionType):
        for member in kind.types:
            yield from _within(member, of_record)
    elif isinstance(kind, (seen.SetType, seen.FrozenSetType)):
        _reject_in_key(kind.item_type)
    elif isinstance(kind, (seen.ListType, seen.VarTupleType)):
        yield from (one.below(("items", 0)) for one in _within(kind.item_type, of_record))
    elif isinstance(kind, seen.TupleType):
        for index, item in enumerate(kind.item_types):
            yield from (one.below(("index", index)) for one in _within(item, of_record))
    elif isinstance(kind, seen.DictType):
        _reject_in_key(kind.key_type)
        yield from (one.below(("values", 0)) for one in _within(kind.value_type, of_record))
    elif (step := tag_step(kind)) is not None:
        yield from (one.below(step) for one in of_record(kind))
    elif isinstance(kind, _RECORD_KINDS):
        yield from of_record(kind)


def tag_step(kind: Any) -> tuple[str, Any] | None:
    """Returns the step that selects a tagged Struct or model from its union."""
    if getattr(kind, "tag", None) is None:
        return None
    return "tag", (0 if getattr(kind, "array_like", False) else kind.tag_field, kind.tag)


def steps_to_fields(record: Any) -> Iterator[tuple[seen.Field, tuple[str, Any]]]:
    is_array = isinstance(record, seen.NamedTupleType) or getattr(record, "array_like", False)
    for index, field in enumerate(record.fields, start=int(getattr(record, "tag", None) is not None)):
        yield field, ("index", index) if is_array else ("key", field.encode_name)


def _of_record(record: Any) -> Iterator[Addition]:
    cls: Any = typing.get_origin(record.cls) or record.cls
    marked, newest = marked_fields(cls), 0
    for field, step in steps_to_fields(record):
        where, inner = f"{cls.__name__}.{field.name}", additions_in(field.type)
        annotation, version = marked.get(field.name, (None, 0))
        if step[0] == "index" and version < newest:
            raise TypeError(
                f"{where} follows a field that is added in version {newest}, but {cls.__name__} is encoded by position; "
                "put each new field at the end"
            )
        newest = max(newest, version)
        if version:
            if isinstance(record, ModelType):
                annotation = annotation_of(without_patterns(field.type, slow_patterns_in(record)))
                first = _added_field(where, record, field, annotation, version).below(IN_MODEL)
            else:
                first = _added_field(where, record, field, annotation, version)
            default = msgspec.structs.replace(first.default, index=step[1] if step[0] == "index" else None)
            yield first._replace(default=default, cls=cls, attribute=field.name)
        yield from (one.below(step) for one in inner if one.version > version)


def _added_field(where: str, record: Any, field: seen.Field, annotation: Any, version: int) -> Addition:
    if getattr(record, "forbid_unknown_fields", False):
        raise TypeError(
            f"{where} is added in version {version}, but older clients would reject it because of "
            "forbid_unknown_fields=True; remove that option, and upgrade the clients first"
        )
    if not isinstance(record, seen.TypedDictType):
        factory = None if field.default is msgspec.NODEFAULT else lambda: field.default
        factory = factory if field.default_factory is msgspec.NODEFAULT else field.default_factory
        return added(where, field.encode_name, version, annotation, factory, additions_in(field.type))[0]
    if field.required:
        raise TypeError(
            f"{where} is added in version {version}, so existing data and older callers lack it; make it optional: "
            f"`{field.name}: NotRequired[Annotated[…, Since({version})]]`"
        )
    return Addition(Default(version, (), field.name, b""), None, b"")


def _reject_in_key(kind: seen.Type) -> None:
    for one in additions_in(kind):
        raise TypeError(
            f"the added field {one.name} is part of a set member or a dict key, so it would change which values are equal; "
            "keep the old classes and name the old version with `before=`"
        )


# ---- conversion ------------------------------------------------------------------------------------------------------


def strip(data: Any, additions: Iterable[Addition], *, only_defaults: bool = False, only_unset: bool = False) -> bytes:
    """Removes the added keys. With `only_defaults`, raises `NotDefault` instead of dropping another value. With
    `only_unset`, it also does so for a field that is in its model's `model_fields_set`.
    """

    def remove(addition: Addition, record: Any) -> None:
        if (index := addition.default.index) is None:
            value = record.pop(addition.name, None)
        else:
            value = record[index] if index < len(record) else None
            del record[index:]
        if only_defaults and value is not None and not addition.is_default(value):
            raise NotDefault(addition)

        if value is not None and addition.default.is_in_model:
            was_unset = _remove_from_unset(record, addition.name)
            if only_unset and not was_unset:
                raise NotDefault(addition)

    for one in reversed(sorted(additions, key=lambda one: one.version)):  # noqa: C413  (later items go first)
        data = _edited(data, one.default.path, one.default.index is not None, functools.partial(remove, one))
    return bytes(data)


def fill(data: Any, defaults: Iterable[Default], active: int | None = None) -> Any:
    """Adds the missing keys, oldest first. Raises `ValueError` if a key that is newer than `active` is present, with the
    text that the older code has for it.
    """

    def add(default: Default, record: Any) -> None:
        name, index = default.name, default.index
        if name in record if index is None else index < len(record):
            if active is not None and default.version > active:
                raise ValueError(
                    f"unknown or missing: {name}" if default.path else f"Object contains unknown field `{name}`"
                )
        elif index == len(record):
            record.append(msgspec.Raw(default.data))
        elif index is None and default.data:
            record[name] = msgspec.Raw(default.data)
            if default.is_in_model:
                _add_to_unset(record, name)

    for one in defaults:
        data = _edited(data, one.path, one.index is not None, functools.partial(add, one))
    return data


def _remove_from_unset(model: dict[str, Any], name: str) -> bool:
    """Returns whether the field was unset."""
    names = _read_names(model.pop(UNSET_KEY)) if UNSET_KEY in model else []
    if others := [one for one in names if one != name]:
        model[UNSET_KEY] = msgspec.Raw(_encode(others))
    return name in names


def _add_to_unset(model: dict[str, Any], name: str) -> None:
    """An invalid list stays invalid, so that the decoder rejects it as the older code does."""
    if UNSET_KEY not in model:
        model[UNSET_KEY] = msgspec.Raw(_encode([name]))
        return
    with suppress(ValueError, msgspec.MsgspecError):
        if names := _read_names(model[UNSET_KEY]):
            model[UNSET_KEY] = msgspec.Raw(_encode(sorted([*names, name])))


def _edited(data: Any, path: Path, is_array: bool, edit: Callable[[Any], None]) -> Any:
    """Calls `edit` on each map or array at `path`. A value of another shape stays as it is: it is another member of a
    union, or the decoder will reject it.
    """
    at: Any
    entries: Any
    selected: Any
    (step, at), rest = path[0] if path and path[0][0] != IN_MODEL[0] else ("", 0), path[1:]
    try:
        if step == "values":
            header, entries = map_as_array(bytes(data))
        elif step in ("items", "index") or (step == "tag" and at[0] == 0) or (is_array and not step):
            entries = _read_array(data)
        else:
            entries = _read_record(data)
        selected = entries[at] if step in ("key", "index") else entries[at[0]] if step == "tag" else None
    except LookupError, ValueError, msgspec.MsgspecError:
        return data
    if step == "tag":
        return _edited(data, rest, is_array, edit) if msgpack.decode(selected) == at[1] else data
    if step == "values":
        entries[1::2] = [_edited(value, rest, is_array, edit) for value in entries[1::2]]
        return b"".join([header, *entries])
    if step == "items":
        entries = [msgspec.Raw(_edited(item, rest, is_array, edit)) for item in entries]
    elif step:
        entries[at] = msgspec.Raw(_edited(selected, rest, is_array, edit))
    else:
        edit(entries)
    return _encode(entries)


def map_as_array(data: bytes) -> tuple[bytes, list[msgspec.Raw]]:
    """Returns the header of an encoded map, and its keys and values in turn, still encoded."""
    if data[0] >> 4 == 0x8:
        size, count = 1, data[0] & 0xF
    else:
        size = {0xDE: 3, 0xDF: 5}[data[0]]
        count = int.from_bytes(data[1:size], "big")
    if count > len(data):
        raise ValueError("the map is truncated")
    return data[:size], _read_array(b"\xdd" + (2 * count).to_bytes(4, "big") + data[size:])
