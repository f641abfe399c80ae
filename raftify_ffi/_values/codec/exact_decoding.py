"""Decodes a value so that each field has the value that was stored.

msgspec deviates from the stored bytes in two ways. It calls `__post_init__` on each object that it decodes,
and it converts an int to the declared `float` or `Decimal`. `StoredDecoder` decodes into stand-in types
that do neither, and then builds the real objects.
"""

import collections
import copy
import dataclasses
import functools
import typing
from collections.abc import Callable, Container
from typing import Any, Union

import msgspec
from msgspec import inspect as seen
from msgspec import msgpack

from ..._util.models import UNSET_KEY, generic_origin, model_builder
from ..types.converted_types import WrappedType
from ..types.model_fields import model_fields
from ..types.type_info import ModelType, bare, rebuilt, type_info
from ..types.type_text import typed_dict
from .compare import field_names, is_model_class
from .model_marks import MARK_TYPES
from .stand_in_loader import REAL_CLASS_ATTRIBUTE, stand_in_loader


class StoredDecoder:
    """Decodes bytes that the ordinary decoder has already validated. With `fills_structs`, a field that a Struct's data
    lacks gets its default instead of `UNSET`. With `restore_default`, it reads the marks of models (`model_marks.py`).
    """

    def __init__(
        self,
        annotation: Any,
        encode: Callable[[Any], bytes],
        keep_ints: bool,
        *,
        fills_structs: bool = False,
        restore_default: Callable[[Any, str, bytes], Any] | None = None,
    ) -> None:
        self._fills_structs = fills_structs
        self._restore_default = restore_default
        self._encode = encode
        self._keep_ints = keep_ints
        info = type_info(annotation)
        self._load = stand_in_loader(info)
        self._type = stand_in = self._stand_in(info)
        self._strict = msgpack.Decoder(stand_in).decode
        self._lenient = msgpack.Decoder(stand_in, strict=False).decode

    def decode(self, data: Any) -> Any:
        try:
            return self._finish(self._strict(data))
        except msgspec.ValidationError:
            return self._finish(self._lenient(data))  # an int beyond 64 bits is stored as text

    def convert(self, plain: Any) -> Any:
        """Like `decode`, for data that has been decoded without its type."""
        try:
            return self._finish(msgspec.convert(plain, self._type))
        except msgspec.ValidationError:
            return self._finish(msgspec.convert(plain, self._type, strict=False))

    def _finish(self, stand_in: Any) -> Any:
        try:
            loaded = self._load(stand_in)
        except ValueError as error:
            raise msgspec.ValidationError(str(error)) from error
        return self._build(loaded)

    def _stand_in(self, kind: seen.Type) -> Any:
        kind = bare(kind)
        members = [bare(one) for one in kind.types] if isinstance(kind, seen.UnionType) else [kind]
        stand_ins = [self._member(one) for one in members]
        if self._keep_ints and any(isinstance(one, (seen.FloatType, seen.DecimalType)) for one in members):
            # A union can have only one member that is encoded as an int.
            stand_ins += [] if any(map(takes_ints, members)) else [int]
        return Union[tuple(stand_ins)]  # noqa: UP007  (the members are only known at run time)

    def _member(self, kind: Any) -> Any:
        if not hasattr(kind, "fields"):
            return rebuilt(kind, self._stand_in)
        if isinstance(kind, seen.TypedDictType):
            return typed_dict("Record", {one.name: self._stand_in(one.type) for one in kind.fields}, total=False)
        cls = typing.get_origin(kind.cls) or kind.cls
        annotations = {one.name: self._stand_in(one.type) for one in kind.fields}
        if isinstance(kind, ModelType) and self._restore_default is not None:
            annotations |= MARK_TYPES
        stand_in = _record_like(kind, cls, annotations)
        setattr(stand_in, REAL_CLASS_ATTRIBUTE, cls)
        return stand_in

    def _build(self, value: Any) -> Any:
        kind = type(value)
        if kind is dict:
            return {self._build(key): self._build(item) for key, item in value.items()}
        if kind is frozendict:
            return frozendict(self._build(dict(value)))
        if kind in (list, tuple, set, frozenset):
            return kind(map(self._build, value))
        cls = getattr(kind, REAL_CLASS_ATTRIBUTE, None)
        return value if cls is None else self._build_record(cls, value)

    def _build_record(self, cls: Any, record: Any) -> Any:
        if isinstance(record, tuple):
            return tuple.__new__(cls, map(self._build, record))
        if is_model_class(cls):
            return self._build_model(cls, record)

        stored = {name: getattr(record, name) for name in field_names(cls) or ()}
        if self._fills_structs:
            stored = {name: value for name, value in stored.items() if value is not msgspec.UNSET}
        fields = {name: self._build(value) for name, value in stored.items()}
        if not hasattr(cls, "__post_init__"):
            return construct(cls, fields)
        # The hook still runs, because it may derive attributes that are not fields. Its changes to the
        # fields are undone.
        before = {name: self._encode(value) for name, value in fields.items() if value is not msgspec.UNSET}
        built = construct(cls, fields)
        set_field: Any = object.__setattr__ if dataclasses.is_dataclass(cls) else msgspec.structs.force_setattr
        for name, data in before.items():
            if not self._encodes_to(getattr(built, name), data):
                set_field(built, name, self._build(stored[name]))
        return built

    def _build_model(self, cls: Any, record: Any) -> Any:
        names = field_names(cls) or ()
        *values, unset = map(self._build, msgspec.structs.astuple(record))
        fields = dict(zip(names, values)) | {UNSET_KEY: unset}
        if self._restore_default is None:
            return construct(cls, fields)

        defaults, is_generic = values[len(names) :]
        for name, data in (defaults or {}).items():
            if name in names:  # otherwise a later version of the class has added it
                fields[name] = self._restore_default(cls, name, data)
        return construct(generic_origin(cls) if is_generic else cls, fields)

    def _encodes_to(self, value: Any, data: bytes) -> bool:
        try:
            return self._encode(value) == data
        except TypeError:
            return False


def _record_like(kind: Any, cls: Any, annotations: dict[str, Any]) -> Any:
    """Returns a class of the same category as `cls`, so that it is valid in the same unions. With `eq=False` it
    hashes by identity, so it fits in any set."""
    if isinstance(kind, seen.NamedTupleType):
        row = collections.namedtuple("Record", annotations, defaults=cls._field_defaults.values())  # type: ignore[misc]
        row.__annotations__ = annotations
        return row
    if isinstance(kind, ModelType):
        entries = annotations | {UNSET_KEY: list[str]}
        return struct_like(kind, entries, optional=entries)
    fields = [(name, annotation, msgspec.UNSET) for name, annotation in annotations.items()]
    if isinstance(kind, seen.DataclassType):
        return dataclasses.make_dataclass("Record", fields, eq=False)
    rename = {one.name: one.encode_name for one in kind.fields}
    return msgspec.defstruct(
        "Record", fields, rename=rename, tag=kind.tag, tag_field=kind.tag_field, array_like=kind.array_like, eq=False
    )


def struct_like(kind: Any, entries: dict[str, Any], optional: Container[str]) -> Any:
    """Returns a Struct with the encoding of a record, and the types of `entries` by their encoded names. An absent entry
    becomes `UNSET`.
    """
    fields = []
    for number, (name, annotation) in enumerate(entries.items()):
        default = msgspec.UNSET if name in optional else msgspec.NODEFAULT
        if name == getattr(kind, "tag_field", None):  # msgspec reads this field of a model as the tag
            name, default = "__tag__", kind.tag
        fields.append((f"field{number}", annotation, msgspec.field(name=name, default=default)))

    is_tuple = isinstance(kind, seen.NamedTupleType)
    return msgspec.defstruct(
        "Record",
        fields,
        kw_only=True,
        eq=False,
        tag=getattr(kind, "tag", None),
        tag_field=getattr(kind, "tag_field", None),
        array_like=getattr(kind, "array_like", is_tuple),
        forbid_unknown_fields=getattr(kind, "forbid_unknown_fields", is_tuple),
    )


def takes_ints(kind: seen.Type) -> bool:
    if isinstance(kind, WrappedType):
        return int in kind.stored_classes
    if isinstance(kind, seen.EnumType):
        return any(isinstance(member.value, int) for member in kind.cls)
    return any(isinstance(value, int) for value in kind.values) if isinstance(kind, seen.LiteralType) else False


def construct(cls: type[Any], fields: dict[str, Any]) -> Any:
    """Creates a record as decoding does: without `__init__`, but with `__post_init__`. The fields of a model may
    include `UNSET_KEY`.
    """
    return constructor(cls)(fields)


def constructor(cls: Any) -> Callable[[dict[str, Any]], Any]:
    """Like `construct`, for many records of one class."""
    if issubclass(cls, msgspec.Struct):
        return lambda fields: cls(**fields)
    if is_model_class(cls):
        return _model_constructor(cls)

    declared = dataclasses.fields(cls)
    # Where the two do the same, `setattr` is several times faster.
    assign: Any = setattr if cls.__setattr__ is object.__setattr__ else object.__setattr__
    unset = msgspec.UNSET

    def create(fields: dict[str, Any]) -> Any:
        built = object.__new__(cls)
        for field in declared:
            value = fields.get(field.name, unset)
            if value is unset:  # it was not stored
                value = field.default_factory() if callable(field.default_factory) else field.default
            assign(built, field.name, value)
        if hasattr(built, "__post_init__"):
            built.__post_init__()
        return built

    return create


@functools.lru_cache(maxsize=1024)
def _model_constructor(cls: Any) -> Callable[[dict[str, Any]], Any]:
    declared, new_model = model_fields(cls), model_builder(cls)
    takes_fields = {name for name, one in cls.model_fields.items() if one.default_factory_takes_validated_data}

    def create(given: dict[str, Any]) -> Any:
        unset = list(given.get(UNSET_KEY) or ())
        fields: dict[str, Any] = {}
        for field in declared:
            value = given.get(field.name, msgspec.UNSET)
            if value is msgspec.UNSET:  # it was not stored
                arguments = (fields,) if field.name in takes_fields else ()
                value = field.factory(*arguments) if callable(field.factory) else copy.deepcopy(field.default)
                unset.append(field.name)
            fields[field.name] = value
        return new_model(cls, fields, fields.keys() - unset)

    return create
