"""Compares a value with the copy that decoding produced.

`==` is not enough: it treats `0`, `0.0` and `Decimal(0)` as equal, and it ignores the order of a dict, UTC
offsets, and attributes that are not fields.
"""

import dataclasses
import enum
import functools
import reprlib
import types
from collections.abc import Callable, Container, Iterator, Sequence
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from itertools import chain, compress, repeat, starmap
from operator import attrgetter, is_
from typing import Any, Final, cast
from uuid import UUID

import msgspec
from msgspec import msgpack

from ..._formats import NEWEST_FORMAT, STRICT_CONVERSION_FORMAT
from ..._util.canonical import SETS, ordered
from ..._util.models import allows_extra, generic_origin, is_model, model_field_names, undeclared_attributes
from ..._util.numpy_numbers import encode_numpy, without_numpy
from ..._util.stored_objects import StoredObjects
from ..._util.wrapped_values import wrapper_name
from ..types.declared_members import Members, members_held_as_values
from ..types.defaults import is_constant_factory
from ..types.model_fields import model_fields
from ..types.table_types import UnpackedTable

_encode: Final = msgpack.Encoder(enc_hook=encode_numpy).encode

#: Two values of one of these types are indistinguishable if they are equal.
EXACT_EQUALITY_TYPES: Final = frozenset((type(None), bool, int, str, bytes, date, timedelta, UUID))
_SCALARS: Final = EXACT_EQUALITY_TYPES | {float, Decimal}
_SEQUENCES: Final = (list, tuple)
_COLLECTIONS: Final = (*_SEQUENCES, *SETS)
#: The `tzinfo` and `fold` of times for which `==` is enough.
_PLAIN_ZONES: Final = ((None, 0), (UTC, 0))
_zone_of: Final = attrgetter("tzinfo", "fold")
_fields_set_of: Final = attrgetter("__pydantic_fields_set__")
#: The keys and values of a dict up to this size are compared as one column, which saves most of the calls.
_MAX_SMALL_DICT_ITEMS: Final = 8
_ANY_OBJECTS: Final = StoredObjects()
_MISSING: Final[Any] = dataclasses.MISSING


def _cached[T](function: Callable[[type[Any]], T]) -> Callable[[type[Any]], T]:
    return cast("Callable[[type[Any]], T]", functools.lru_cache(maxsize=1024)(function))


_shortened: Final = reprlib.Repr()
_shortened.maxother = 120


is_model_class: Final = _cached(is_model)


@_cached
def field_names(cls: type[Any]) -> tuple[str, ...] | None:
    """Returns the fields of a dataclass, a Struct or a pydantic model, and None for any other class."""
    if is_model_class(cls):
        return model_field_names(cls)
    if issubclass(cls, msgspec.Struct):
        return cls.__struct_fields__
    return tuple(field.name for field in dataclasses.fields(cls)) if dataclasses.is_dataclass(cls) else None


def is_frozen(cls: Any) -> bool:
    """Returns whether the fields of a tuple, dataclass, Struct or pydantic model cannot be assigned."""
    if issubclass(cls, tuple):
        return True
    if is_model_class(cls):
        return bool(cls.model_config.get("frozen"))
    return bool((cls.__struct_config__ if issubclass(cls, msgspec.Struct) else cls.__dataclass_params__).frozen)


def is_immutable(value: Any, models: Container[type] | None = None) -> bool:
    """Returns whether a value of a supported type, and everything in it, can never change. If `models` is given, no
    other pydantic model counts as supported, nor does any other object that msgspec cannot decode.
    """
    if isinstance(value, (tuple, frozenset)):
        return all(is_immutable(item, models) for item in value)
    if models is None and type(value) is frozendict:
        return all(map(is_immutable, value.items()))
    if models is None and wrapper_name(type(value)) is not None:
        return True
    if models is not None and is_model_class(type(value)) and type(value) not in models:
        return False
    if (names := field_names(type(value))) is None:
        return type(value) in _SCALARS or isinstance(value, (datetime, time, enum.Enum))
    return is_frozen(type(value)) and all(is_immutable(getattr(value, name), models) for name in names)


def identical(value: Any, decoded: Any) -> bool:
    """A fast check that the decoded copy is indistinguishable from the value. It may return False when unsure."""
    kind = type(value)
    if kind is not type(decoded):
        return False
    if kind is list:
        return _identical(value, decoded)
    if kind is dict and len(value) <= _MAX_SMALL_DICT_ITEMS:
        return _identical([*value, *value.values()], [*decoded, *decoded.values()]) if value else not decoded
    return _identical([value], [decoded]) if kind in _SCALARS else _identical_of(kind, [value], [decoded])


def difference(value: Any, decoded: Any) -> str:
    """Describes the first place where the decoded copy is distinguishable from the value, or returns `""`."""
    return "" if identical(value, decoded) else next(_Walk(exact=True).compare(value, decoded), "")


def loss(value: Any, decoded: Any, format: int = NEWEST_FORMAT) -> str:
    """Like `difference`, but allows conversions to the declared type that lose no data, such as a tuple to a
    list or `0` to `Decimal(0)`. Older library formats allow more."""
    if identical(value, decoded):
        return ""
    walk = _Walk(exact=False, checks_meaning=format >= STRICT_CONVERSION_FORMAT)
    return next(walk.compare(value, decoded), "")


def _is_same_member(member: enum.Enum, declared: enum.Enum) -> bool:
    """Whether a member stands for the declared one, which has its value. It may be of another version of that enum."""
    named = type(declared).__members__.get(member.name)
    if named is None:
        return type(member).__name__ == type(declared).__name__  # it has been renamed
    return named is declared


def confused_member(member: enum.Enum, declared: Members) -> str:
    """Like `changed_meaning`, where only the member's value is compared with these."""
    changes = [changed_meaning(member, one) for one in declared if one.value == member.value]
    return changes[0] if changes and all(changes) else ""


def attribute_difference(record: Any, restored: Any) -> str:
    """Like `difference`, but only for the attributes of two records that are not fields."""
    return next(_Walk(exact=True).attributes(record, restored), "")


def _identical(left: list[Any], right: list[Any]) -> bool:
    """Compares whole columns of values at a time, which keeps the loops in C."""
    kinds = list(map(type, left))
    if kinds != list(map(type, right)):
        return False
    distinct = set(kinds)
    if distinct <= EXACT_EQUALITY_TYPES:
        return left == right
    if distinct <= _SCALARS:
        try:
            return _encode(left) == _encode(right)  # also right for nan, -0.0 and trailing zeros
        except OverflowError:
            pass  # a large int
    if len(distinct) == 1:
        return _identical_of(kinds[0], left, right)
    for kind in distinct:
        selected = list(map(is_, kinds, repeat(kind)))
        if not _identical(list(compress(left, selected)), list(compress(right, selected))):
            return False
    return True


def _identical_of(kind: type[Any], left: list[Any], right: list[Any]) -> bool:
    if kind is dict:
        return _identical_items(left, right) and _identical(
            list(chain.from_iterable(map(dict.values, left))), list(chain.from_iterable(map(dict.values, right)))
        )
    if issubclass(kind, _SEQUENCES):
        if kind in _SEQUENCES or not has_extra_attributes(kind, left + right):
            return _identical_items(left, right)
        return False
    if issubclass(kind, enum.Enum) or wrapper_name(kind) is not None:
        return left == right
    if kind in SETS:
        found = set(map(type, chain.from_iterable(left + right)))
        return found <= EXACT_EQUALITY_TYPES and not found >= {bool, int} and left == right
    if kind is datetime or kind is time:
        return all(map(_PLAIN_ZONES.__contains__, map(_zone_of, left + right))) and left == right
    names = field_names(kind)
    if names is None or has_extra_attributes(kind, left + right):
        return False
    if is_model_class(kind) and list(map(_fields_set_of, left)) != list(map(_fields_set_of, right)):
        return False
    return all(_identical(list(map(get, left)), list(map(get, right))) for get in map(attrgetter, names))


def _identical_items(left: list[Any], right: list[Any]) -> bool:
    if len(left) == 1:
        return _identical(list(left[0]), list(right[0]))
    return list(map(len, left)) == list(map(len, right)) and _identical(
        list(chain.from_iterable(left)), list(chain.from_iterable(right))
    )


@_cached
def extra_slots(cls: type[Any]) -> tuple[str, ...]:
    fields = field_names(cls) or ()
    return tuple(
        name
        for base in cls.__mro__
        for name, member in vars(base).items()
        if isinstance(member, types.MemberDescriptorType) and name not in fields and not name.startswith("__")
    )


def has_extra_attributes(cls: type[Any], records: list[Any]) -> bool:
    if cls.__dictoffset__ and not set(chain.from_iterable(map(vars, records))).issubset(field_names(cls) or ()):
        return True
    if is_model_class(cls) and any(map(undeclared_attributes, records)):
        return True
    return bool(extra_slots(cls))


def _extra_attributes(record: Any) -> dict[str, Any]:
    """Returns the attributes that are not fields, except for Python's own caches."""
    cls = type(record)
    ignored = (*(field_names(cls) or ()), "__orig_class__")
    found = {name: getattr(record, name) for name in extra_slots(cls) if hasattr(record, name)}
    for name, value in getattr(record, "__dict__", {}).items():
        if name not in ignored and not isinstance(getattr(cls, name, None), functools.cached_property):
            found[name] = value
    return found | undeclared_attributes(record) if is_model_class(cls) else found


@dataclasses.dataclass(frozen=True, slots=True)
class _Walk:
    """The slow path, which visits each value and yields a description of each difference."""

    exact: bool
    checks_meaning: bool = False
    #: Within a field of a model: the members whose values it holds.
    members: Members = ()
    #: The model, the field's name and its value, unless a dict stands for the model.
    field: tuple[Any, str, Any] | None = None

    def compare(self, value: Any, decoded: Any) -> Iterator[str]:
        value = value.copy() if isinstance(value, UnpackedTable) else without_numpy(value)
        if _has_other_class(value, decoded) and (self.exact or _loses_its_class(value, decoded)):
            yield _changed(value, decoded)
        elif type(decoded) is frozendict and isinstance(value, (dict, frozendict)):
            yield from self.compare(dict(value), dict(decoded))
        elif self.checks_meaning and (changed := self._changed_meaning(value, decoded)):
            yield changed
        elif (decoded_entries := _entries(decoded)) is not None and (entries := _entries(value)) is not None:
            if isinstance(value, dict) and isinstance(decoded, dict) and len(value) == len(decoded):
                yield from self._dicts(value, decoded)
            else:
                yield from self._named(value, entries, type(decoded), decoded_entries)
            yield from self.attributes(value, decoded)
            if self.exact and is_model_class(type(value)):
                yield from _fields_set_changes(value, decoded)
        elif isinstance(value, _COLLECTIONS) and isinstance(decoded, _COLLECTIONS):
            yield from self._items(value, decoded)
            yield from self.attributes(value, decoded)
        elif not self._same_scalar(value, decoded):
            yield _changed(value, decoded)

    def _dicts(self, value: dict[Any, Any], decoded: dict[Any, Any]) -> Iterator[str]:
        for (key, item), (decoded_key, decoded_item) in zip(value.items(), decoded.items()):
            yield from self.compare(key, decoded_key)
            yield from self.compare(item, decoded_item)

    def _changed_meaning(self, value: Any, decoded: Any) -> str:
        if isinstance(value, enum.Enum) and not isinstance(decoded, enum.Enum):
            return confused_member(value, self.members)
        if type(value) in (str, bytes) and (name := wrapper_name(type(decoded))) and self._may_be_validated():
            return (
                f"{_changed(value, decoded)}; write `{name}(value)`, or if a validator converts it, declare the field as "
                f"{type(value).__name__}"
            )
        return changed_meaning(value, decoded)

    def _may_be_validated(self) -> bool:
        """Whether a validator may have given the value its class. pydantic does not validate a default."""
        return self.field is not None and not _is_default(*self.field)

    def _for_field(self, record: Any, declared: Any, name: Any, item: Any) -> _Walk:
        if not (self.checks_meaning and is_model_class(declared)):
            return self
        field = (record, name, item) if is_model_class(type(record)) else None
        return _Walk(self.exact, self.checks_meaning, members_held_as_values(declared).get(name, ()), field)

    def _named(
        self, value: Any, entries: dict[Any, Any], declared: type[Any], decoded: dict[Any, Any]
    ) -> Iterator[str]:
        for name, item in entries.items():
            if name in decoded:
                walk = self._for_field(value, declared, name, item)
                yield from (f"{found}, in {_member(value, name)}" for found in walk.compare(item, decoded[name]))
            elif not _is_default(value, name, item):
                yield f"{_member(value, name)}, which the declared type does not have and which would be lost"

    def _items(self, value: Any, decoded: Any) -> Iterator[str]:
        if isinstance(decoded, SETS):
            if self.checks_meaning and (pairs := _paired_by_encoding(value, decoded)):
                yield from chain.from_iterable(starmap(self.compare, pairs))
                return
            if not self.exact:
                value = {_sort_key(one): one for one in value}.values()  # a list may repeat an item
            value, decoded = sorted(value, key=_sort_key), sorted(decoded, key=_sort_key)
        # A conversion may fill in the defaults of a NamedTuple.
        if len(value) > len(decoded) or (len(value) < len(decoded) and type(decoded) in _COLLECTIONS):
            yield f"{len(value)} items, which would be restored as {len(decoded)}"
        for item, decoded_item in zip(value, decoded):
            yield from self.compare(item, decoded_item)

    def attributes(self, value: Any, decoded: Any) -> Iterator[str]:
        if type(value).__module__ in ("builtins", "collections"):
            return
        mine, theirs = _extra_attributes(value), _extra_attributes(decoded)
        for name in [*mine, *(theirs if self.exact else ())]:
            if _attribute_differs(mine.get(name, _MISSING), theirs.get(name, _MISSING)):
                yield f"the attribute {type(value).__name__}.{name}, which is not a field and would not be stored"

    def _same_scalar(self, value: Any, decoded: Any) -> bool:
        kind = type(decoded)
        if type(value) is not kind:
            return _converts_to(value, decoded)
        if kind is datetime or kind is time:
            return _clock(value, self.exact) == _clock(decoded, self.exact)
        return _encode(value) == _encode(decoded) if kind is float or kind is Decimal else bool(value == decoded)


def _paired_by_encoding(items: Any, decoded: Any) -> list[tuple[Any, Any]]:
    """Pairs each item with its copy in a set, which several may share. Returns nothing if one has another encoding."""
    copies = {_sort_key(one): one for one in decoded}
    pairs = [(one, copies.get(_sort_key(one), _MISSING)) for one in items]
    return [] if any(copied is _MISSING for _, copied in pairs) else pairs


def _fields_set_changes(model: Any, decoded: Any) -> Iterator[str]:
    """Extra attributes are always restored as set."""
    names = _fields_set_of(model) ^ _fields_set_of(decoded)
    for name in sorted(names & type(model).model_fields.keys() if allows_extra(type(model)) else names):
        yield f"a {type(model).__name__} whose model_fields_set would be restored with a change in {name!r}"


def _attribute_differs(value: Any, decoded: Any) -> bool:
    """`__post_init__` may derive an attribute of any type. A value without a usable `==` counts as unchanged."""
    kind: Any = type(value)
    if kind is not type(decoded):
        return True
    if kind in (float, Decimal) or issubclass(kind, enum.Enum):
        return not identical(value, decoded)
    by_identity = callable(value) or not any("__eq__" in vars(base) for base in kind.__mro__[:-1])
    return not by_identity and (value == decoded) is False


def _clock(value: datetime | time, exact: bool) -> tuple[Any, ...]:
    reading = value.replace(tzinfo=None), value.utcoffset(), value.tzinfo is None
    if not exact:
        return reading
    # This is None for a zone whose offset depends on the date.
    fixed = None if value.tzinfo is None else value.tzinfo.utcoffset(None)
    name = value.tzname() if fixed is None else value.tzname() or timezone(fixed).tzname(None)
    return *reading, value.fold, name, fixed


def _entries(value: Any) -> dict[Any, Any] | None:
    """Returns the contents of a value that is encoded as a map, and None for any other."""
    if isinstance(value, dict):
        return value
    names = field_names(type(value))
    return None if names is None else {name: getattr(value, name, _MISSING) for name in names}


def _member(value: Any, name: Any) -> str:
    return f"the key {_shortened.repr(name)}" if isinstance(value, dict) else f"{type(value).__name__}.{name}"


def _is_default(record: Any, name: Any, value: Any) -> bool:
    """Whether a field has its default. During a rolling upgrade, callers pass the next version's dataclass."""
    if is_model_class(type(record)):
        declared = (field for field in model_fields(type(record)) if field.name == name)
        return any(value == (one.factory() if is_constant_factory(one.factory) else one.default) for one in declared)

    fields: Sequence[Any] = ()
    if isinstance(record, msgspec.Struct):
        fields = msgspec.structs.fields(record)
    elif dataclasses.is_dataclass(record):
        fields = dataclasses.fields(record)
    return any(
        value == (field.default_factory() if callable(field.default_factory) else field.default)
        for field in fields
        if field.name == name
    )


def _has_other_class(value: Any, decoded: Any) -> bool:
    """A model with other type arguments than the declared ones, such as `Page[Any]`, is restored as `Page`."""
    return type(value) is not type(decoded) and generic_origin(type(value)) is not type(decoded)


def _loses_its_class(value: Any, decoded: Any) -> bool:
    """Whether the value is an instance of an application's subclass of the declared type."""
    if not isinstance(value, type(decoded)) or isinstance(value, enum.Enum):
        return False
    is_named_tuple = type(decoded) is tuple and hasattr(value, "_fields")
    return not is_named_tuple and type(value).__module__ != "collections"


def changed_meaning(value: Any, decoded: Any) -> str:
    """The encoding lacks the names of an enum's members and of a named tuple's fields, so these can be confused."""
    given, declared = type(value), type(decoded)
    if given is declared:
        return ""

    if isinstance(value, enum.Enum) and isinstance(decoded, enum.Enum) and not _is_same_member(value, decoded):
        return (
            f"{given.__name__}.{value.name}, which would become {declared.__name__}.{decoded.name}; use a member of "
            f"{declared.__name__}"
        )

    if isinstance(value, tuple) and isinstance(decoded, tuple) and given.__name__ != declared.__name__:
        for ours, theirs in zip(getattr(given, "_fields", ()), getattr(declared, "_fields", ())):
            if ours != theirs:
                return f"{given.__name__}.{ours}, which would become {declared.__name__}.{theirs}; use a {declared.__name__}"
    return ""


def _converts_to(value: Any, decoded: Any) -> bool:
    if wrapper_name(type(value)) is not None:
        return False  # a secret must not become a plain string
    if wrapper_name(type(decoded)) is not None:
        return type(value) in (str, bytes)
    if type(value) is int and type(decoded) is str:
        return False  # a large int, in a union with str
    if isinstance(value, enum.Enum) and isinstance(decoded, enum.Enum):
        return type(decoded).__members__.get(value.name, decoded) is decoded  # the enum of another version
    try:
        # Before library format 10, nothing enters a frozendict. Later ones replace it first (`rebuilding.py`).
        data = _encode(value) if type(value) is frozendict else _sort_key(value)
        return _sort_key(msgpack.decode(data, type=type(decoded), strict=False)) == _sort_key(decoded)
    except TypeError, ValueError, msgspec.MsgspecError:
        return False


def _sort_key(value: Any) -> bytes:
    return _encode(ordered(value, digits=True, offsets=True, models=_ANY_OBJECTS))


def _changed(value: Any, decoded: Any) -> str:
    if type(value) is type(decoded):
        return f"{_shortened.repr(value)}, which would be restored as {_shortened.repr(decoded)}"
    return f"{type(value).__name__}, which would be restored as a different type ({type(decoded).__name__})"
