"""Recognizes the encoded data to which decoding adds nothing, and from which it drops nothing.

msgspec fills in missing fields, skips unknown ones, and converts an int to a declared `float` or
`Decimal`. Data is complete if it needs none of that. To find out, msgspec reads it as a stand-in
type that forbids all three, and that skips every other value. So the check runs in C, but it does
not validate the data: the real decoder must still accept it.
"""

import collections
from collections.abc import Callable
from functools import cached_property
from typing import Annotated, Any, Final, Union

import msgspec
from msgspec import inspect as seen
from msgspec import msgpack

from ..._util.models import UNSET_KEY
from ..types.added_values import types_within
from ..types.type_info import ModelType, bare, rebuilt
from .exact_decoding import takes_ints

#: In a union with `float`, this takes the integers, and rejects them all.
_NO_INT: Final[Any] = Annotated[int, msgspec.Meta(ge=1, le=0)]


class CompletenessCheck:
    """The check for one type. It may return False for complete data, which only costs time."""

    def __init__(self, info: seen.Type) -> None:
        self._info = info

    @cached_property
    def _decode(self) -> Callable[[Any], Any] | None:
        try:
            return msgpack.Decoder(_stand_in(self._info)).decode
        except TypeError, ValueError:
            return None  # some keys, field names and unions have no stand-in

    def is_complete(self, data: Any) -> bool:
        decode = self._decode
        if decode is None:
            return False
        try:
            decode(data)
        except TypeError, ValueError, RecursionError, msgspec.MsgspecError:
            return False
        return True


def _is_always_complete(info: seen.Type) -> bool:
    return not any(
        hasattr(one, "fields") or isinstance(one, (seen.FloatType, seen.DecimalType))
        for one, _, _ in types_within(info)
    )


def _stand_in(info: seen.Type) -> Any:
    if _is_always_complete(info):
        return msgspec.Raw

    info = bare(info)
    members = [bare(one) for one in info.types] if isinstance(info, seen.UnionType) else [info]
    selects_by_tag = sum(isinstance(one, (seen.StructType, ModelType)) for one in members) > 1
    stand_ins = [_member(one, selects_by_tag) for one in members]

    has_ints = int in stand_ins or any(map(takes_ints, members))
    if float in stand_ins and not has_ints:
        stand_ins.append(_NO_INT)
    return Union[tuple(stand_ins)]  # noqa: UP007  (the members are only known at run time)


def _member(info: Any, selects_by_tag: bool) -> Any:
    if isinstance(info, seen.DecimalType):
        return str
    if isinstance(info, seen.CollectionType):
        return list[_stand_in(info.item_type)]  # type: ignore[misc]
    if isinstance(info, seen.DictType):
        if not _is_always_complete(info.key_type):
            raise TypeError("a stand-in cannot be a key")
        return dict[Any, _stand_in(info.value_type)]  # type: ignore[misc]
    if isinstance(info, seen.TupleType):
        return _array_of([_stand_in(one) for one in info.item_types])
    if hasattr(info, "fields"):
        return _record(info, selects_by_tag)
    return rebuilt(info, _stand_in)


def _record(info: Any, selects_by_tag: bool) -> Any:
    fields = {one.encode_name: _stand_in(one.type) for one in info.fields}
    is_array = isinstance(info, seen.NamedTupleType) or getattr(info, "array_like", False)

    optional = set()
    if isinstance(info, ModelType):
        fields[UNSET_KEY] = msgspec.Raw
        optional.add(UNSET_KEY)

    if getattr(info, "tag_field", None) is not None:
        if selects_by_tag:
            fields.pop(info.tag_field, None)  # it may be a field of a model
            return _struct_of(fields, optional, tag=info.tag, tag_field=info.tag_field, array_like=is_array)
        fields = {info.tag_field: msgspec.Raw, **fields}  # a single Struct would not require its tag

    if is_array:
        return _array_of(list(fields.values()))
    if isinstance(info, seen.TypedDictType):
        return _struct_of(fields, {one.encode_name for one in info.fields if not one.required})
    return _struct_of(fields, optional)


def _struct_of(fields: dict[str, Any], optional: set[str], **options: Any) -> Any:
    declared = []
    for number, (name, stand_in) in enumerate(fields.items()):
        default = None if name in optional else msgspec.NODEFAULT
        declared.append((f"field{number}", stand_in, msgspec.field(name=name, default=default)))
    return msgspec.defstruct("Record", declared, kw_only=True, forbid_unknown_fields=True, gc=False, **options)


def _array_of(items: list[Any]) -> Any:
    """Returns a NamedTuple, because msgspec crashes on a union of a plain tuple and `_NO_INT`."""
    annotations = {f"item{number}": stand_in for number, stand_in in enumerate(items)}
    row = collections.namedtuple("Record", annotations)  # type: ignore[misc]
    row.__annotations__ = annotations
    return row
