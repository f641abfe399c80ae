"""The canonical form of values, in which equal states hash equally on every node.

It ignores what a restore, the hash seed or a library version can change: the order of a set, `1` against `1.0`, the
bits of a NaN, the time zone of a datetime, the class of a sequence and the order of a record's fields. The order of a
dict counts, because snapshots preserve it and iteration exposes it.

Changing this form or any weight requires a new `DIGEST_VERSION` in `passes.py`.
"""

import enum
import math
from collections import deque
from collections.abc import Callable, Collection, Mapping
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from typing import Any, Final
from uuid import UUID

import msgspec

from ..._tables.table_dict import stored_attribute
from ..._util.canonical import SETS
from ..._util.models import generic_origin, unset_names
from ..._util.wrapped_values import unwrapped, wrapper_name
from ..._values.codec.compare import field_names, is_model_class
from ..._values.types.additions import Addition
from ..._values.types.table_types import TableBacked

SEQUENCES: Final = (list, tuple, deque)
#: A value weighs 1, which stands for about 0.2 microseconds of work. Strings weigh 1 more for each 2**8 items.
LENGTH_WEIGHT_SHIFT: Final = 8
#: The extra weight of a scalar that is converted to text.
_TEXT_WEIGHT: Final = 6
_MIN_INT: Final = -(1 << 63)
_MAX_INT: Final = (1 << 64) - 1
_MAX_SHOWN_CHARS: Final = 200
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)

_encode: Final = msgspec.msgpack.Encoder().encode


class Missing:
    """The type of `MISSING`, which stands for an absent key, item or attribute."""


MISSING: Final = Missing()


class TooHeavy(Exception):
    """A value weighs more than the caller allows."""


def encoded(canonical: Any) -> bytes:
    """Encodes a value that is in canonical form."""
    try:
        return _encode(canonical)
    except UnicodeEncodeError:  # a lone surrogate
        return _encode({"ascii": ascii(canonical)})


def shown(canonical: Any) -> str:
    """Formats a key that is in canonical form, so that all nodes give it the same label."""
    if type(canonical) is dict:
        (content,) = canonical.values()
        return content if type(content) is str else shown(content)
    if type(canonical) is list:
        return f"({', '.join(map(shown, canonical[:_MAX_SHOWN_CHARS]))})"
    return repr(canonical[:_MAX_SHOWN_CHARS] if type(canonical) in (str, bytes) else canonical)


def _int(value: int) -> Any:
    return value if _MIN_INT <= value <= _MAX_INT else {"int": hex(value)}


def _float(value: float) -> Any:
    if value.is_integer() and (value or math.copysign(1, value) > 0):
        return _int(int(value))
    return {"float": "nan"} if math.isnan(value) else float(value)


def _decimal(value: Decimal) -> Any:
    text = str(value).upper()
    return _int(int(value)) if text.removeprefix("-").isdigit() and text != "-0" else {"decimal": text}


def _datetime(value: datetime) -> Any:
    if value.utcoffset() is None:
        return {"datetime": value.isoformat()}
    try:
        return {"datetime": value.astimezone(UTC).isoformat()}
    except OverflowError:
        return {"datetime": str(value - _EPOCH)}


#: Subclasses come before their bases.
_SCALARS: Final[dict[type, Callable[[Any], Any]]] = {
    bool: bool,
    int: lambda value: _int(int(value)),
    float: _float,
    Decimal: _decimal,
    datetime: _datetime,
    date: lambda value: {"date": value.isoformat()},
    time: lambda value: {"time": value.isoformat()},
    timedelta: lambda value: {"timedelta": str(value)},
    UUID: lambda value: {"uuid": str(value)},
    Missing: lambda _: {"missing": "missing"},
}


class Canonicalizer:
    """Converts values to lists, scalars and one-item dicts that tag the other types, and measures their weight.

    Args:
        part_fields: The fields of each `Replicated` class in the state.
        hidden: The fields of records that the active class version does not have.
        has_objects: Whether the state's types have a `frozendict`, a URL or the like. In any other state, such a value
            keeps the form that it has on members with the previous release.
    """

    def __init__(
        self,
        part_fields: Mapping[type, Collection[str]],
        hidden: Collection[Addition] = (),
        *,
        has_objects: bool = False,
    ) -> None:
        self._has_objects = has_objects
        self._part_fields = part_fields
        self._hidden = {(generic_origin(one.cls), one.attribute) for one in hidden if one.cls and one.complete}
        self._hidden_keys = {one.name: one.version for one in hidden if not one.complete}
        self._converters: dict[type, Callable[[Any], Any]] = {}
        #: The weight that may still be converted before `TooHeavy` is raised. Callers set it.
        self.allowance: float = math.inf

    def convert(self, values: Collection[Any]) -> list[Any]:
        """Returns the canonical form of each value."""
        self.allowance -= len(values)
        if self.allowance < 0:
            raise TooHeavy
        converted = []
        for value in values:
            kind = type(value)
            if kind is str or kind is bytes:
                if weight := len(value) >> LENGTH_WEIGHT_SHIFT:
                    self.allowance -= weight
                    if self.allowance < 0:
                        raise TooHeavy
            elif value is not None and not (kind is int and _MIN_INT <= value <= _MAX_INT):
                value = (self._converters.get(kind) or self._new_converter(kind))(value)
            converted.append(value)
        if self.allowance < 0:
            raise TooHeavy
        return converted

    def fields_of(self, kind: type) -> list[str] | None:
        """Returns the attributes of a record or a part in canonical order, and None for any other class."""
        if kind in self._part_fields:
            return sorted(self._part_fields[kind])
        if (names := field_names(kind)) is None:
            return None
        stored_names = getattr(kind, "__struct_encode_fields__", names)
        hidden = self.hidden_fields(kind)
        return [name for _, name in sorted(zip(stored_names, names)) if name not in hidden]

    def hidden_fields(self, kind: type) -> set[str]:
        return {name for cls, name in self._hidden if issubclass(kind, cls)}

    def tag_of(self, record: Any) -> str:
        """Returns what counts in a record besides its fields."""
        kind = type(record)
        if not is_model_class(kind):
            return _tag_of_class(kind)
        hidden = self.hidden_fields(kind)
        return " ".join(["model", *(name for name in unset_names(record) if name not in hidden)])

    def check_keys(self, value: dict[Any, Any]) -> None:
        """Raises if the dict may be a TypedDict with a key that only the nodes with newer code have."""
        for key, version in self._hidden_keys.items():
            if key in value:
                raise RuntimeError(f"a dict has the key {key!r}, which cannot be compared before version {version}")

    def _dict(self, value: dict[Any, Any]) -> Any:
        if self._hidden_keys:
            self.check_keys(value)
        return {"dict": [self.convert(value), self.convert(value.values())]}

    def _weighed(self, converter: Callable[[Any], Any], value: Any) -> Any:
        canonical = converter(value)
        if type(canonical) is dict:
            self.allowance -= _TEXT_WEIGHT
        return canonical

    def _new_converter(self, kind: type) -> Callable[[Any], Any]:
        self._converters[kind] = converter = self._converter(kind)
        return converter

    def _converter(self, kind: type) -> Callable[[Any], Any]:
        if issubclass(kind, enum.Enum):
            return lambda member: self._as_plain(member.value)
        if issubclass(kind, SEQUENCES):
            count = len(self.hidden_fields(kind))
            return (lambda value: self.convert(value[:-count])) if count else self.convert
        if issubclass(kind, dict) or (self._has_objects and kind is frozendict):
            return self._dict
        if self._has_objects and wrapper_name(kind) is not None:
            return lambda value: self._as_plain(unwrapped(value))
        if issubclass(kind, TableBacked):
            return lambda table: {"table": [self.convert(entry) for entry in table.entries()]}
        if issubclass(kind, SETS):
            return lambda value: {"set": sorted(self.convert(value), key=encoded)}
        if (names := self.fields_of(kind)) is not None:
            if is_model_class(kind):
                return lambda model: {self.tag_of(model): self.convert([getattr(model, one, MISSING) for one in names])}
            tag = _tag_of_class(kind)
            read: Callable[[Any, str, Any], Any] = stored_attribute if hasattr(kind, "__raftify__") else getattr
            return lambda value: {tag: self.convert([read(value, name, MISSING) for name in names])}
        if issubclass(kind, str):
            return lambda value: self._as_plain("".join([value]))
        if issubclass(kind, (bytes, bytearray, memoryview)):
            return lambda value: self._as_plain(bytes(value))
        for base, converter in _SCALARS.items():
            if issubclass(kind, base):
                return converter if base in (bool, int, float) else partial(self._weighed, converter)
        return lambda _: {"unsupported": kind.__name__}  # no snapshot can hold it, which is reported separately

    def _as_plain(self, value: Any) -> Any:
        """Converts a value that stands in for one that has been weighed already."""
        self.allowance += 1
        return self.convert((value,))[0]


def _tag_of_class(kind: type) -> str:
    """Distinguishes the records of a tagged union. Class names are private to the application, and do not count."""
    return f"record {kind.__struct_config__.tag if issubclass(kind, msgspec.Struct) else None}"
