"""Decodes the result of a call for a caller whose class is not that of the active version."""

import dataclasses
import functools
import itertools
import typing
from collections.abc import Callable
from typing import Any, NamedTuple

from msgspec import NODEFAULT, UNSET, DecodeError, msgpack
from msgspec import inspect as seen

from ..._util.models import MODEL_KEY, UNSET_KEY
from ..._values.types.added_values import selected, types_within
from ..._values.types.additions import Path
from ..._values.types.json_type import JsonType
from ..._values.types.renamed_types import as_stored
from ..._values.types.type_info import ModelType, flattened, type_info
from ..._values.widening.converters import widening
from ..definition.interface import Interface
from ..definition.methods import Method
from ..definition.replicated import signature_of
from ..definition.signature import Signature
from .history import refused, refused_for_lost_field
from .result_fields import result_fields, unchecked_fields


def result_reader(method: Method[Any, Any, Any], active: Signature, version: int) -> Callable[[bytes], Any]:
    """Returns the decoder for a call of `method` that runs as `active`, which may belong to the other class of a
    migration. Raises `Refused` if the caller would get objects of that class's types instead of its own.
    """
    assert method.owner is not None
    is_of_base_class = method.owner.__raftify__.name != active.class_name
    if is_of_base_class or (own := signature_of(method)) is active.declared:
        return active.result
    if (read := _reader(own, active.declared)) is not None:
        return read
    raise refused(
        f"{own.where} cannot be called while version {version} is active, because that version returns another type; "
        f"call {active.where} of the class for version {version} instead",
        version,
    ).of_the_library()


def check_older_caller(method: Method[Any, Any, Any], active: Signature, interface: Interface) -> None:
    """Raises `Refused` if `method` is that of a class before a migration, and its result has lost a field since."""
    assert method.owner is not None
    declared = method.owner.__raftify__
    is_older = declared.name == interface.name and declared.version < interface.version
    if is_older and (lost := unchecked_fields(signature_of(method)) - result_fields(active)):
        raise refused_for_lost_field(active.where, min(lost), interface.version).of_the_library()


@functools.lru_cache(maxsize=1024)
def _reader(own: Signature, active: Signature) -> Callable[[bytes], Any] | None:
    wanted = own.result_kind
    given = active.result_kind
    if (convert := widening(given.annotation, wanted.annotation)) is not None:

        def read(data: bytes) -> Any:
            try:
                return convert(active.result(data))
            except (TypeError, ValueError) as error:
                raise DecodeError(str(error)) from error

        return read
    if not (given.records or given.enums) and _may_match_as_json(given.info, wanted.info):
        return own.result
    # An older caller fails only on a result that its narrower type cannot hold.
    return own.result if widening(wanted.annotation, given.annotation) else None


def _may_match_as_json(given: seen.Type, wanted: seen.Type) -> bool:
    """Whether one type has `Json` in place of a part of the other. Only the result then shows whether it fits."""
    for one, other in itertools.product(flattened(given), flattened(wanted)):
        match one, other:
            case (seen.CustomType(cls=JsonType()), _) | (_, seen.CustomType(cls=JsonType())):
                return True
            case seen.ListType(), seen.ListType() if _may_match_as_json(one.item_type, other.item_type):
                return True
            case seen.DictType(), seen.DictType() if _may_match_as_json(one.value_type, other.value_type):
                return True
    return False


class _Record(NamedTuple):
    path: Path
    name: str
    keys: frozenset[str]
    #: The keys that the decoder would replace by defaults.
    expected: frozenset[str]


def check_no_defaults(signature: Signature, answer: bytes, *, is_outdated: bool) -> None:
    """Raises `ValueError` if the caller would read its own default for a field that was renamed or removed. Unless the
    caller is known to be outdated, a field that is merely absent may be one that the node does not have yet.
    """
    records = _records_with_defaults(signature)
    if not records or signature.is_complete_result(answer):
        return

    plain = msgpack.decode(answer, ext_hook=lambda _, zoned: bytes(zoned))  # an `Ext` cannot be a key
    for record in records:
        for found, _ in selected(plain, record.path):
            is_incomplete = isinstance(found, dict) and not record.expected <= found.keys()
            if is_incomplete and (is_outdated or not found.keys() <= record.keys):
                raise ValueError(f"{record.name}.{min(record.expected - found.keys())} was renamed or removed")


@functools.lru_cache(maxsize=1024)
def _records_with_defaults(signature: Signature) -> list[_Record]:
    records = []
    for kind, path, _ in types_within(as_stored(type_info(signature.result_kind.annotation))):
        if not isinstance(kind, (seen.DataclassType, seen.StructType)):
            continue
        cls = typing.get_origin(kind.cls) or kind.cls
        expected = {field.encode_name for field in kind.fields if _has_default(field)}
        if dataclasses.is_dataclass(cls):  # msgspec may omit these
            expected -= {one.encode_name for one in kind.fields if not cls.__dataclass_fields__[one.name].init}
        keys = {getattr(kind, "tag_field", None) or "", *(field.encode_name for field in kind.fields)}
        if isinstance(kind, ModelType):
            keys |= {UNSET_KEY, MODEL_KEY}
        if expected and not cls.__module__.startswith("raftify_ffi."):
            records.append(_Record(path, cls.__name__, frozenset(keys), frozenset(expected)))
    return records


def _has_default(field: seen.Field) -> bool:
    has_value = field.default is not NODEFAULT and field.default is not UNSET
    return has_value or field.default_factory is not NODEFAULT
