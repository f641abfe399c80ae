"""The structure of a declared type, so that a large value can be encoded and verified piece by piece."""

import typing
from functools import cached_property
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import inspect as seen
from msgspec import msgpack

from ..._util.models import UNSET_KEY, generic_origin, unset_names
from ..types.annotations import Kind, analyze_type
from ..types.json_type import JsonType, json_type
from ..types.type_info import ModelType, annotation_of, bare, constraints, type_info
from .compare import has_extra_attributes, is_model_class
from .exact_models import ExactModels
from .model_marks import DEFAULTS_KEY, MARK_TYPES
from .value_codec import Codec

_PYTHON_TYPES: Final[dict[type[seen.Type], Any]] = {
    seen.DictType: dict,
    seen.TypedDictType: dict,
    seen.ListType: list,
    seen.SetType: set,
    seen.FrozenSetType: frozenset,
    seen.VarTupleType: tuple,
    seen.TupleType: tuple,
    seen.StrType: str,
    seen.BytesType: bytes,
}


class Items(NamedTuple):
    """The contents of a dict, list, set or variable-length tuple."""

    #: None unless the container is a dict.
    key: Shape | None
    value: Shape
    #: The type of any number of consecutive items: a dict or a list, without constraints.
    batch: Shape
    #: Whether the items are deeply immutable.
    fixed: bool
    #: Whether a loader can join several such containers into one.
    joinable: bool


class Record(NamedTuple):
    """The contents of a dataclass, model, Struct, TypedDict, NamedTuple or fixed-length tuple."""

    is_map: bool
    #: For each field: its encoded name (empty in an array), its type and its value.
    fields: list[tuple[bytes, Shape, Any]]
    #: The types of the fields of a dataclass or Struct, by attribute.
    attributes: dict[str, Shape] = {}  # noqa: RUF012  (it is never changed)


class Shape:
    """A type. The methods that take a value apart return None if only the whole value can be verified."""

    def __init__(self, kind: Kind) -> None:
        self.kind = kind
        self._inner: dict[int, Shape] = {}
        self._items: dict[type, Items] = {}

    @cached_property
    def codec(self) -> Codec:
        return Codec(self.kind)

    @cached_property
    def exact_models(self) -> ExactModels:
        return ExactModels(self.kind)

    @cached_property
    def _members(self) -> dict[type, Any]:
        """The members of the union, or the type itself, by the class of their values."""
        info = bare(type_info(self.kind.annotation))
        members: list[Any] = [bare(one) for one in info.types] if isinstance(info, seen.UnionType) else [info]
        for cls in [getattr(one, "cls", None) for one in members]:
            if isinstance(cls, JsonType) and cls.depth:
                # The pieces are verified one by one, so their type must know how deep they are.
                item = seen.CustomType(json_type(cls.depth - 1))
                members += seen.StrType(), seen.ListType(item), seen.DictType(seen.StrType(), item)
        classes = (_PYTHON_TYPES.get(type(one)) or getattr(one, "cls", None) for one in members)
        return {typing.get_origin(cls) or cls: one for cls, one in zip(classes, members) if cls is not None}

    def _nested(self, annotation: Any) -> Shape:
        return Shape(analyze_type(annotation, self.kind.version))

    def _shape_of(self, info: seen.Type) -> Shape:
        if id(info) not in self._inner:  # `_members` keeps `info` alive
            self._inner[id(info)] = self._nested(annotation_of(info))
        return self._inner[id(info)]

    def _member(self, cls: type, length: int) -> Any:
        """Returns the member for a value of this class and length, or None if it may violate a constraint."""
        info = self._members.get(cls)
        limits = constraints(info)
        fits = limits.get("min_length", 0) <= length <= limits.get("max_length", length)
        return info if fits and "pattern" not in limits else None

    def is_text(self, value: Any) -> bool:
        """Whether the value is a valid str or bytes of this type."""
        return type(value) in (str, bytes) and self._member(type(value), len(value)) is not None

    def items(self, cls: type, length: int) -> Items | None:
        info = self._member(cls, length)
        if cls not in self._items and isinstance(info, (seen.DictType, seen.CollectionType)):
            if isinstance(info, seen.DictType):
                key, value = self._shape_of(info.key_type), self._shape_of(info.value_type)
                batch = self._nested(dict[key.kind.annotation, value.kind.annotation])  # type: ignore[name-defined]
            else:
                key, value = None, self._shape_of(info.item_type)
                batch = self._nested(list[value.kind.annotation])  # type: ignore[name-defined]
            fixed = value.kind.fixed and (key is None or key.kind.fixed)
            self._items[cls] = Items(key, value, batch, fixed, cls in (dict, list, set) and not constraints(info))
        return None if info is None else self._items.get(cls)

    def record(self, value: Any, keeps_models: bool = False) -> Record | None:
        """With `keeps_models`, a model has the marks of `exact_models.py`."""
        cls = type(value)
        marks = self.exact_models.marks_of(value) if keeps_models and is_model_class(cls) else {}
        info = self._members.get(cls)
        if marks and info is None:
            info = next((one for key, one in self._members.items() if generic_origin(key) is generic_origin(cls)), None)
        declared_class = typing.get_origin(getattr(info, "cls", None)) or getattr(info, "cls", None)
        hidden = {one.attribute for one in self.kind.hidden if one.cls is declared_class}
        if isinstance(info, (seen.TupleType, seen.NamedTupleType)):
            types = info.item_types if isinstance(info, seen.TupleType) else [one.type for one in info.fields]
            if len(types) != len(value) or has_extra_attributes(cls, [value]):
                return None
            types = types[: len(types) - len(hidden)]
            return Record(False, [(b"", self._shape_of(one), item) for one, item in zip(types, value)])
        if isinstance(info, seen.TypedDictType):
            declared = {one.name: one.type for one in info.fields}
            if not {one.name for one in info.fields if one.required} <= value.keys() <= declared.keys():
                return None
            keys = [key for key in value if key not in hidden]
            return Record(True, [(msgpack.encode(key), self._shape_of(declared[key]), value[key]) for key in keys])
        if not isinstance(info, (seen.DataclassType, seen.StructType)):
            return None
        active = [one for one in info.fields if one.name not in hidden and one.name not in marks.get(DEFAULTS_KEY, ())]
        fields = [(one.encode_name, self._shape_of(one.type), getattr(value, one.name, _UNSET)) for one in active]
        # `__post_init__` may derive other attributes, which the caller must verify.
        has_strays = not hasattr(cls, "__post_init__") and has_extra_attributes(cls, [value])
        if has_strays or any(item is _UNSET for _, _, item in fields):
            return None
        if isinstance(info, (seen.StructType, ModelType)) and _has_tag_besides_fields(info):
            fields.insert(0, (str(info.tag_field), self._nested(type(info.tag)), info.tag))
        if isinstance(info, ModelType):
            if not value.model_fields_set <= {*(one.name for one in info.fields), *(value.model_extra or ())}:
                return None
            if unset := [name for name in unset_names(value) if name not in hidden]:
                fields.append((UNSET_KEY, self._shape_of(_NAMES), unset))
            fields += [(key, self._shape_of(_MARKS[key]), mark) for key, mark in marks.items()]
        is_map = not getattr(info, "array_like", False)
        named = [(msgpack.encode(name) if is_map else b"", shape, item) for name, shape, item in fields]
        return Record(is_map, named, {one.name: self._shape_of(one.type) for one in active})


def _has_tag_besides_fields(info: seen.StructType | ModelType) -> bool:
    return info.tag_field is not None and all(one.encode_name != info.tag_field for one in info.fields)


_UNSET: Final[Any] = msgspec.UNSET
_NAMES: Final = seen.ListType(seen.StrType())
_MARKS: Final = {key: seen.type_info(annotation) for key, annotation in MARK_TYPES.items()}
