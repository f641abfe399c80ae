"""The types of a method, in the form in which a call or a result from another release is compared with them.

A *place* names a position within a call, such as `order.lines[].count`, or within its result, such as `return.total`.
"""

import enum
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Final

import msgspec
from msgspec import NODEFAULT, msgpack
from msgspec import inspect as seen

from ..._classes.definition.signature import Signature
from ..._util.canonical import encode, ordered
from ..._util.stored_objects import Objects
from ..._values.codec.coders import decoder, encoder
from ..._values.codec.renaming import Renaming
from ..._values.codec.zones import EXACT_TIMES
from ..._values.types.constant_factories import recorded_default
from ..._values.types.converted_types import WrappedType
from ..._values.types.records import class_of
from ..._values.types.renamed_types import as_stored
from ..._values.types.type_info import ModelType, annotation_of, bare, objects_in

RESULT_PLACE: Final = "return"

_ENCODING_ERRORS: Final = (TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError)
#: The types that take any integer, and those that take strings. An enum in the same union does not limit those.
_INTEGER_TYPES: Final = (seen.IntType, seen.FloatType, seen.DecimalType)
_STRING_TYPES: Final = (
    seen.StrType,
    seen.DecimalType,
    seen.UUIDType,
    seen.DateTimeType,
    seen.DateType,
    seen.TimeType,
    seen.TimeDeltaType,
)


@dataclass
class Shape:
    """A type at one place. A union sets several of the attributes."""

    place: str
    takes_anything: bool = False
    takes_none: bool = False
    takes_integers: bool = False
    takes_strings: bool = False
    #: The values of its enums and `Literal`s.
    values: list[Any] = field(default_factory=list)
    enums: list[type[enum.Enum]] = field(default_factory=list)
    #: For a collection, a tuple of fixed length, and a dict.
    item: Shape | None = None
    items: list[Shape] | None = None
    key_and_value: tuple[Shape, Shape] | None = None
    records: list[Record] = field(default_factory=list)

    def within(self) -> Iterator[Shape]:
        """Yields this shape and all those within it."""
        yield self
        inner = [self.item, *(self.items or ()), *(self.key_and_value or ())]
        inner += [one.shape for record in self.records for one in record.fields.values()]
        for shape in filter(None, inner):
            yield from shape.within()

    @cached_property
    def all_records(self) -> list[Record]:
        return [record for shape in self.within() for record in shape.records]


@dataclass
class Record:
    """A record, or the arguments of a call."""

    place: str
    cls: type[Any] | None
    #: By their stored names, in the order of their declaration.
    fields: dict[str, RecordField]
    tag: tuple[str, Any] | None = None
    is_array: bool = False
    is_model: bool = False

    def place_of(self, name: str) -> str:
        return f"{self.place}.{name}" if self.place else name

    def entry_for(self, name: str) -> str:
        """Returns the name of a field as `retired=` lists it."""
        return name if self.cls is None else f"{self.cls.__name__}.{name}"

    def may_omit(self, name: str) -> bool:
        """Whether a release that declares this field can leave it out."""
        omits_defaults = getattr(getattr(self.cls, "__struct_config__", None), "omit_defaults", False)
        return omits_defaults or self.fields[name].is_optional


@dataclass
class RecordField:
    #: Its name in the class.
    attribute: str
    shape: Shape
    info: seen.Type
    #: Returns its default, if it has one.
    make_default: Callable[[], Any] | None
    has_constant_default: bool
    #: Whether it may be absent, as a key of a `TypedDict` may.
    is_optional: bool = False

    def encode_default(self) -> bytes:
        """Runs the application's factory, unless the default is constant."""
        assert self.make_default is not None
        return self._constant_default if self.has_constant_default else self._with_zones(self.make_default())

    @cached_property
    def _constant_default(self) -> bytes:
        assert self.make_default is not None
        return self._with_zones(self.make_default())

    @cached_property
    def spellings_of_default(self) -> list[bytes]:
        """Returns the encodings that the constant default has in calls: as it is, or converted to the field's type."""
        assert self.make_default is not None
        found = []
        with suppress(*_ENCODING_ERRORS):
            found.append(self._canonical(self.make_default()))
            found.append(encoder(models=self._objects)(self.make_default()))
            found.append(self._canonical(decoder(annotation_of(self.info), self.info)(found[0])))
        return list(dict.fromkeys(map(self._renaming.to_stored, found)))

    @cached_property
    def _objects(self) -> Objects:
        return objects_in(self.info) or True

    @cached_property
    def _renaming(self) -> Renaming:
        return Renaming(as_stored(self.info))

    def _canonical(self, value: Any) -> bytes:
        return msgpack.encode(ordered(value, offsets=True, models=self._objects))

    def _with_zones(self, value: Any) -> bytes:
        data = encode(ordered(value, offsets=True, times=EXACT_TIMES.replace, models=self._objects))
        return self._renaming.to_stored(data)


def shape_of_arguments(signature: Signature) -> Shape:
    fields = {}
    for parameter in signature.parameters.values():
        name, info = signature.stored_names[parameter.name], signature.kinds[parameter.name].info
        default = NODEFAULT if parameter.default is parameter.empty else parameter.default
        fields[name] = _field(name, seen.Field(name, name, info, default is NODEFAULT, default))
    return Shape("", records=[Record("", None, fields)])


def shape_of(place: str, info: seen.Type) -> Shape:
    shape = Shape(place)
    _add_member(shape, info)
    return shape


def _add_member(shape: Shape, info: Any) -> None:
    info, place = bare(info), shape.place
    if isinstance(info, seen.UnionType):
        for member in info.types:
            _add_member(shape, member)
    elif isinstance(info, seen.EnumType):
        shape.enums.append(info.cls)
        shape.values += [member.value for member in info.cls]
    elif isinstance(info, seen.LiteralType):
        shape.values += [value for value in info.values if value is not None]
        shape.takes_none |= None in info.values
    elif isinstance(info, WrappedType):
        shape.enums += [info.cls] if issubclass(info.cls, enum.Flag) else []
        shape.takes_integers |= int in info.stored_classes
        shape.takes_strings |= str in info.stored_classes
    elif isinstance(info, seen.CollectionType):
        shape.item = shape_of(f"{place}[]", info.item_type)
    elif isinstance(info, seen.TupleType):
        shape.items = [shape_of(f"{place}[{number}]", one) for number, one in enumerate(info.item_types)]
    elif isinstance(info, seen.DictType):
        shape.key_and_value = shape_of(f"{place}[key]", info.key_type), shape_of(f"{place}[]", info.value_type)
    elif hasattr(info, "fields"):
        shape.records.append(_record(place, info))
    else:
        shape.takes_anything |= isinstance(info, seen.CustomType)  # `Json`
        shape.takes_none |= isinstance(info, seen.NoneType)
        shape.takes_integers |= isinstance(info, _INTEGER_TYPES)
        shape.takes_strings |= isinstance(info, _STRING_TYPES)


def _record(place: str, info: Any) -> Record:
    stored: Any = as_stored(info)
    tag = None if getattr(info, "tag", None) is None else (stored.tag_field, info.tag)
    is_array = isinstance(info, seen.NamedTupleType) or getattr(info, "array_like", False)
    place = place if tag is None else f"{place}[{info.tag}]"
    record = Record(place, class_of(info), {}, tag, is_array, isinstance(info, ModelType))
    for declared, one in zip(info.fields, stored.fields, strict=True):
        record.fields[one.encode_name] = _field(record.place_of(one.encode_name), declared)
    return record


def _field(place: str, declared: seen.Field) -> RecordField:
    shape, default, factory = shape_of(place, declared.type), declared.default, declared.default_factory
    if factory is not NODEFAULT:
        is_constant = recorded_default(NODEFAULT, factory) is not NODEFAULT
        return RecordField(declared.name, shape, declared.type, factory, is_constant)
    if default is not NODEFAULT and default is not msgspec.UNSET:
        return RecordField(declared.name, shape, declared.type, lambda: default, True)
    return RecordField(declared.name, shape, declared.type, None, False, is_optional=not declared.required)
