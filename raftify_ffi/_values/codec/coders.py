"""Returns msgspec's encoders and decoders, extended by pydantic models for the types that contain some.

Other types must not accept a model, because their old entries must replay to the same errors.

msgspec decodes and validates a model as a stand-in Struct, and likewise each record around one. A `_Plan` then builds
the real objects. It does not visit the values that contain no model.
"""

import functools
import re
import typing
from collections.abc import Callable
from typing import Annotated, Any, Final, NamedTuple, Union

import msgspec
from msgspec import UNSET, msgpack
from msgspec import inspect as seen

from ..._util.large_values import safe_encode
from ..._util.models import UNSET_KEY, model_builder, stored_entries
from ..._util.numpy_numbers import encode_numpy
from ..._util.stored_objects import Objects, StoredObjects
from ..._util.wrapped_values import wrapper_name
from ..types.converted_types import ConvertedType, LoadedType, scalar_loader
from ..types.model_fields import model_fields
from ..types.records import class_of
from ..types.resolving import resolved
from ..types.type_info import (
    ModelType,
    annotation_of,
    bare,
    constraints,
    flattened,
    needs_stand_ins,
    objects_in,
    rebuilt,
    type_info,
)
from ..types.type_text import typed_dict
from .compare import is_model_class
from .exact_decoding import constructor, struct_like

Encode = Callable[[Any], bytes]
Decode = Callable[[Any], Any]
_Build = Callable[[Any], Any]

_values_of: Final = msgspec.structs.astuple
#: The strings that msgspec's errors quote: a wrong choice or tag. The path of the value may follow.
_QUOTED_STRING: Final = re.compile(r"""(Invalid (?:enum )?value) ['"](?:.*(?= - at `)|.*)""", re.DOTALL)


def _encode_model(value: Any) -> Any:
    if not is_model_class(type(value)):
        raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")
    return stored_entries(value)


def _encode_model_or_numpy(value: Any) -> Any:
    return stored_entries(value) if is_model_class(type(value)) else encode_numpy(value)


def _encode_object_or_numpy(objects: StoredObjects, value: Any) -> Any:
    cls = type(value)
    return objects(value) if is_model_class(cls) or wrapper_name(cls) else encode_numpy(value)


@functools.lru_cache(maxsize=1024)
def _encoder_for(models: Objects, numpy: bool) -> msgpack.Encoder:
    if isinstance(models, StoredObjects):
        return msgpack.Encoder(enc_hook=functools.partial(_encode_object_or_numpy, models) if numpy else models)
    if models:
        return msgpack.Encoder(enc_hook=_encode_model_or_numpy if numpy else _encode_model)
    return msgpack.Encoder(enc_hook=encode_numpy if numpy else None)


def encoder(*, models: Objects, numpy: bool = False) -> Encode:
    """Returns an encoder for values that are small, or have just been decoded (`large_values.py`)."""
    return _encoder_for(models, numpy).encode


@functools.lru_cache(maxsize=1024)
def safe_encoder(*, models: Objects, numpy: bool = False) -> Encode:
    """Returns a slightly slower encoder, for values of any size."""
    return safe_encode(_encoder_for(models, numpy))


def decoder(annotation: Any, info: seen.Type | None = None, *, strict: bool = True, is_call: bool = False) -> Decode:
    """Returns the decoder of a type, whose `type_info` is `info`. With `is_call`, each model must have all its fields,
    and a valid list of the unset ones.
    """
    info = type_info(annotation) if info is None else info
    if not needs_stand_ins(info):
        return msgpack.Decoder(resolved(annotation), strict=strict).decode

    stand_in, build = _Planner(is_call).plan(info)
    return hiding_secrets(info, _with_build(msgpack.Decoder(stand_in, strict=strict).decode, build))


def converter(annotation: Any, info: seen.Type) -> Decode:
    """Like `decoder`, for data that has been decoded without its type."""
    if not needs_stand_ins(info):
        return _converter_to(resolved(annotation))

    stand_in, build = _Planner(is_call=False).plan(info)
    return hiding_secrets(info, _with_build(_converter_to(stand_in), build))


def builtins_converter(info: seen.Type, builtin_types: tuple[type, ...]) -> Decode:
    """Reverses `msgspec.to_builtins` with `str_keys`. A model may lack any field that has a default."""
    stand_in, build = _Planner(is_call=False, calls_factories=True).plan(info)
    convert = _converter_to(stand_in, builtin_types=builtin_types, str_keys=True)
    return convert if build is None else hiding_secrets(info, _with_build(convert, build))


def hiding_secrets(info: seen.Type, decode: Decode) -> Decode:
    """If the encoder of a type unwraps secrets, any string in its data may be a misplaced one, so errors quote none."""
    if not isinstance(objects_in(info), StoredObjects):
        return decode

    def decode_quietly(data: Any) -> Any:
        try:
            return decode(data)
        except msgspec.ValidationError as error:
            text = _QUOTED_STRING.sub(r"\1, which is hidden because it may be a secret", str(error))
        raise msgspec.ValidationError(text)

    return decode_quietly


def _converter_to(annotation: Any, **options: Any) -> Decode:
    # `msgspec.convert` analyses any type but a Struct again in each call.
    holder: Any = msgspec.defstruct("Holder", [("value", annotation)], array_like=True)
    return lambda plain: msgspec.convert((plain,), holder, **options).value


def _with_build(decode_stand_in: Decode, build: _Build | None) -> Decode:
    assert build is not None

    def decode(data: Any) -> Any:
        decoded = decode_stand_in(data)
        try:
            return build(decoded)
        except (TypeError, ValueError) as error:  # msgspec does the same for `__post_init__`
            raise msgspec.ValidationError(str(error)) from error

    return decode


class _Plan(NamedTuple):
    """The type that msgspec decodes, and the function that converts its values, if they need one."""

    stand_in: Any
    build: _Build | None


class _Planner:
    def __init__(self, is_call: bool, calls_factories: bool = False) -> None:
        self._is_call = is_call
        #: Whether a model may lack a field whose default is not constant.
        self._calls_factories = calls_factories
        #: The plans of models by the id of their type, because one model may occur in many places.
        self._models: dict[int, _Plan] = {}

    def plan(self, info: seen.Type) -> _Plan:
        if not needs_stand_ins(info):
            return _Plan(annotation_of(info), None)

        info = bare(info)
        if isinstance(info, seen.UnionType):
            return self._union(info)
        if isinstance(info, ConvertedType | LoadedType):
            return _Plan(rebuilt(info, annotation_of), info.load)
        if isinstance(info, ModelType):
            if id(info) not in self._models:
                self._models[id(info)] = self._model(info)
            return self._models[id(info)]
        if isinstance(info, seen.TypedDictType):
            return self._typed_dict(info)
        if hasattr(info, "fields"):
            return self._record(info)
        if isinstance(info, seen.TupleType):
            return self._tuple(info)
        return self._container(info)

    def _union(self, info: seen.UnionType) -> _Plan:
        members = _members_of(info)
        plans = [self.plan(one) for one in members]
        builds: dict[type, _Build | None] = {}
        for member, plan in zip(members, plans):
            if isinstance(converted := bare(member), ConvertedType):
                builds |= dict.fromkeys(converted.stored_classes, scalar_loader(flattened(info)))
            elif plan.build is not None:
                builds[_class_of_values(plan.stand_in)] = plan.build

        def build(value: Any) -> Any:
            build_member = builds.get(type(value))
            return value if build_member is None else build_member(value)

        return _Plan(Union[tuple(plan.stand_in for plan in plans)], build)  # noqa: UP007  (known only at run time)

    def _container(self, info: Any) -> _Plan:
        inner = [info.key_type, info.value_type] if isinstance(info, seen.DictType) else [info.item_type]
        plans = {id(one): self.plan(one) for one in inner}
        build_first, build_item = plans[id(inner[0])].build, plans[id(inner[-1])].build or _unchanged

        stand_in = rebuilt(info, lambda one: plans[id(one)].stand_in)
        cls = _class_of_values(stand_in)
        if limits := constraints(info):
            stand_in = Annotated[stand_in, msgspec.Meta(**limits)]

        if not isinstance(info, seen.DictType):
            return _Plan(stand_in, lambda items: cls(map(build_item, items)))
        if build_first is None:
            return _Plan(stand_in, lambda items: cls(zip(items, map(build_item, items.values()))))
        return _Plan(stand_in, lambda items: cls(zip(map(build_first, items), map(build_item, items.values()))))

    def _tuple(self, info: seen.TupleType) -> _Plan:
        plans = [self.plan(one) for one in info.item_types]

        def build(items: tuple[Any, ...]) -> tuple[Any, ...]:
            return tuple(item if plan.build is None else plan.build(item) for plan, item in zip(plans, items))

        return _Plan(tuple[tuple(plan.stand_in for plan in plans)], build)  # type: ignore[misc]

    def _fields(self, info: Any) -> tuple[dict[str, Any], list[tuple[str, _Build]]]:
        """Returns the stand-ins of a record's fields by their encoded names, and the fields that need building."""
        plans = [(field, self.plan(field.type)) for field in info.fields]
        stand_ins = {field.encode_name: plan.stand_in for field, plan in plans}
        return stand_ins, [(field.name, plan.build) for field, plan in plans if plan.build is not None]

    def _typed_dict(self, info: seen.TypedDictType) -> _Plan:
        stand_ins, nested = self._fields(info)
        stand_in = typed_dict("Record", stand_ins)
        stand_in.__required_keys__ = frozenset(field.name for field in info.fields if field.required)
        return _Plan(stand_in, lambda entries: _with_built(entries, nested))

    def _record(self, info: Any) -> _Plan:
        cls = class_of(info)
        names = [field.name for field in info.fields]
        stand_ins, nested = self._fields(info)
        optional = {field.encode_name for field in info.fields if not field.required}

        def create_tuple(fields: dict[str, Any]) -> Any:
            return tuple.__new__(cls, map((cls._field_defaults | fields).__getitem__, names))

        create = create_tuple if issubclass(cls, tuple) else constructor(cls)

        def build(record: Any) -> Any:
            fields = {name: value for name, value in zip(names, _values_of(record)) if value is not UNSET}
            return create(_with_built(fields, nested))

        return _Plan(struct_like(info, stand_ins, optional), build)

    def _model(self, info: ModelType) -> _Plan:
        cls = info.cls
        names = [field.name for field in info.fields]
        stand_ins, nested = self._fields(info)
        optional = [] if self._is_call else [field.name for field in model_fields(cls) if field.has_constant_default]
        if self._calls_factories:
            optional = [field.name for field in info.fields if not field.required]
        create, create_with_defaults = model_builder(cls), constructor(cls)
        checks_unset = self._is_call

        def build(record: Any) -> Any:
            values = _values_of(record)
            fields = dict(zip(names, values))
            unset = values[-1]
            if unset is UNSET:
                unset = ()
            elif checks_unset:
                _check_unset(unset, fields)

            for name, build_field in nested:
                if fields[name] is not UNSET:
                    fields[name] = build_field(fields[name])
            for name in optional:
                if fields[name] is UNSET:
                    return create_with_defaults(fields | {UNSET_KEY: unset})
            return create(cls, fields, fields.keys() - unset)

        return _Plan(struct_like(info, stand_ins | {UNSET_KEY: list[str]}, {*optional, UNSET_KEY}), build)


def _unchanged(value: Any) -> Any:
    return value


def _members_of(info: seen.Type) -> list[seen.Type]:
    union = bare(info)
    if not isinstance(union, seen.UnionType):
        return [info]
    return [member for one in union.types for member in _members_of(one)]


def _check_unset(names: list[str], fields: dict[str, Any]) -> None:
    if not names or len(fields.keys() & names) != len(names):
        raise ValueError(f"`{UNSET_KEY}` must name fields of its model, each once; omit it if all fields are set")


def _with_built(fields: dict[str, Any], nested: list[tuple[str, _Build]]) -> dict[str, Any]:
    for name, build in nested:
        if name in fields:
            fields[name] = build(fields[name])
    return fields


def _class_of_values(stand_in: Any) -> Any:
    if typing.get_origin(stand_in) is Annotated:
        stand_in = stand_in.__origin__
    cls = typing.get_origin(stand_in) or stand_in
    return dict if issubclass(cls, dict) else cls
