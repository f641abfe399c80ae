"""Converts values to a type that is equal or wider, also if it consists of copies of the original classes."""

import enum
import operator
import typing
from collections.abc import Callable
from pathlib import PurePath
from typing import Any, Final

import msgspec
from msgspec import inspect as seen

from ..._context.moment import RUNNING
from ..._formats import EXACT_MODEL_FORMAT
from ..._util.models import UNSET_KEY, generic_origin, is_model, unset_names
from ..._util.wrapped_values import unwrapped
from ..codec.exact_decoding import constructor
from ..stepwise import Convert, Steps, Stepwise, convert_entries, converted, converted_items
from ..types.additions import marked_fields
from ..types.converted_types import MemberLiteral, WrappedType
from ..types.defaults import is_constant_factory
from ..types.renamed_types import stored_keys
from ..types.stored_as import counterparts
from ..types.type_info import FrozenDictType, ModelType, constraints, flattened, rebuilt, type_info

#: For each kind of limit: whether the new one allows at least as much as the old one. All others must be equal.
_IS_LOOSER: Final = {
    **dict.fromkeys(("gt", "ge", "min_length"), operator.le),
    **dict.fromkeys(("lt", "le", "max_length"), operator.ge),
}
_CHOICES: Final = (seen.EnumType, seen.LiteralType)


def unchanged(value: Any) -> Any:
    return value


def widening(old: Any, new: Any) -> Convert | None:
    """Returns the conversion between two annotations, or None unless the new one can hold every value of the old one.

    A record may lose fields, or gain fields with defaults. Both together look like a renamed field, so they are rejected.
    """
    return unchanged if old == new else _widening(type_info(old), type_info(new))


def member_widening(old: Any, targets: list[Any]) -> tuple[Any, Convert] | None:
    """Returns the member of a new union that takes the values of an old member, and their conversion."""
    for target in sorted(targets, key=lambda target: type(target) is not type(old)):
        if convert := _of_member(old, target):
            return target, convert
    return None


def _widening(old: seen.Type, new: seen.Type) -> Convert | None:
    targets = flattened(new)
    by_class: dict[type, Convert] = {}
    for member in flattened(old):
        found = member_widening(member, targets)
        if found is None:
            return None
        by_class |= dict.fromkeys(_classes_of(member), found[1])

    conversions = set(by_class.values())
    if len(conversions) == 1:
        return conversions.pop()
    if any(isinstance(one, Stepwise) for one in conversions):
        return Stepwise(lambda value: converted(_conversion_of(value, by_class), value))
    return lambda value: _conversion_of(value, by_class)(value)


def _conversion_of(value: Any, by_class: dict[type, Convert]) -> Convert:
    """Selects the member of a union. A model may lack its type arguments."""
    if (convert := by_class.get(type(value))) is not None:
        return convert
    if RUNNING.moment is None or RUNNING.moment._format < EXACT_MODEL_FORMAT:
        return unchanged
    origin = generic_origin(type(value))
    return next((convert for cls, convert in by_class.items() if generic_origin(cls) is origin), unchanged)


def _classes_of(kind: Any) -> list[Any]:
    """Returns the classes that the values of a type have. The type must not be a union."""
    if isinstance(kind, seen.LiteralType):
        return [type(value) for value in _choices_of(kind).values()]
    if isinstance(kind, WrappedType):
        if kind.to_text:
            return [str]
        return [type(kind.cls()) if issubclass(kind.cls, PurePath) else kind.cls]
    if isinstance(kind, seen.TypedDictType):
        return [dict]
    annotation = rebuilt(kind, lambda _: object)
    return [type(None) if annotation is None else typing.get_origin(annotation) or annotation]


def _of_member(old: Any, new: Any) -> Convert | None:
    if old == new:
        return unchanged
    old_limits = constraints(old)
    for name, limit in constraints(new).items():
        if name not in old_limits or not _IS_LOOSER.get(name, operator.eq)(limit, old_limits[name]):
            return None

    if isinstance(old, _CHOICES):
        return _of_choices(old, new)
    if hasattr(old, "fields") and hasattr(new, "fields"):
        return _of_record(old, new)
    if isinstance(old, seen.IntType) and isinstance(new, seen.FloatType):
        return _exact_float
    if type(old) is not type(new):
        return None
    if isinstance(old, WrappedType):
        return _of_wrapped(old, new)
    if isinstance(old, seen.CollectionType):
        return _of_collection(old, new)
    if isinstance(old, seen.DictType):
        return _of_dict(old, new)
    if isinstance(old, seen.TupleType):
        return _of_tuple(old, new)
    return unchanged


def _of_wrapped(old: WrappedType, new: WrappedType) -> Convert | None:
    """The new class may be a copy of the old one."""
    if old.name != new.name:
        return None
    if not issubclass(old.cls, enum.Flag):
        return lambda value: new.load(unwrapped(value))

    members = new.cls.__members__
    if any(name not in members or members[name].value != one.value for name, one in old.cls.__members__.items()):
        return None
    return lambda flag: new.load(flag.value)


def _exact_float(number: int) -> float:
    if float(number) != number:
        raise ValueError(f"a float cannot hold {number} exactly")
    return float(number)


def _choices_of(kind: Any) -> dict[Any, Any]:
    """Returns the members of an enum, or the values of a `Literal`, by their stored values."""
    if isinstance(kind, seen.EnumType):
        return {member.value: member for member in kind.cls}
    return dict(zip(kind.values, kind.members if isinstance(kind, MemberLiteral) else kind.values))


def _of_choices(old: Any, new: Any) -> Convert | None:
    before = _choices_of(old)
    if isinstance(new, _CHOICES):
        after = _choices_of(new)
    else:
        after = {value: value for value in before if type(value) in _classes_of(new)}
    if not before.keys() <= after.keys():
        return None

    if isinstance(old, seen.EnumType) and isinstance(new, seen.EnumType):
        members = new.cls.__members__
        if any(members.get(name, one).value != one.value for name, one in old.cls.__members__.items()):
            return None  # the stored values have changed their meaning
    return {choice: after[value] for value, choice in before.items()}.__getitem__


def _of_collection(old: Any, new: Any) -> Convert | None:
    item = _widening(old.item_type, new.item_type)
    if item is None or item is unchanged:
        return item
    (cls,) = _classes_of(new)

    def steps(items: Any) -> Steps:
        return of_same_length(items, cls((yield from converted_items(item, items))))

    return Stepwise(steps)


def _of_dict(old: Any, new: Any) -> Convert | None:
    key = _widening(old.key_type, new.key_type)
    value = _widening(old.value_type, new.value_type)
    if key is None or value is None:
        return None
    if key is unchanged and value is unchanged:
        return unchanged
    if isinstance(new, FrozenDictType):
        return lambda items: of_same_length(items, frozendict((key(name), value(item)) for name, item in items.items()))
    return to_dict(key, value)


def to_dict(key: Convert, value: Convert) -> Convert:
    """Returns the conversion of any mapping to a new dict."""

    def steps(items: Any) -> Steps:
        return of_same_length(items, (yield from convert_entries(key, value, items, {})))

    return Stepwise(steps)


def of_same_length(old: Any, new: Any) -> Any:
    if len(old) != len(new):
        raise ValueError("different keys or set members would become equal")
    return new


def _of_tuple(old: Any, new: Any) -> Convert | None:
    items = list(filter(None, map(_widening, old.item_types, new.item_types)))
    if not len(items) == len(old.item_types) == len(new.item_types):
        return None

    def steps(values: Any) -> Steps:
        results = []
        for convert, value in zip(items, values, strict=True):
            results.append((yield from converted(convert, value)))
        return tuple(results)

    return Stepwise(steps)


def source_fields(old: Any, new: Any) -> dict[str, seen.Field]:
    """Returns the field of an old record from which a new one's gets its value, by the `encode_name` of the latter."""
    fields = {field.encode_name: field for field in old.fields}
    return {key: fields[source] for key, source in counterparts(stored_keys(old), stored_keys(new)).items()}


def _of_record(old: Any, new: Any) -> Convert | None:
    if getattr(old, "tag", None) != getattr(new, "tag", None):
        return None
    cls = typing.get_origin(new.cls) or new.cls
    marked = marked_fields(cls)
    is_from_dict = isinstance(old, seen.TypedDictType)
    sources = source_fields(old, new)
    loses_fields = len(sources) < len(old.fields)

    kept: dict[str, tuple[str, Convert]] = {}
    for field in new.fields:
        source = sources.get(field.encode_name)
        if source is not None:
            if (convert := _widening(source.type, field.type)) is None:
                return None
            kept[field.name] = source.name, convert
        elif loses_fields and field.name not in marked:
            return None
        needs_default = source is None or (is_from_dict and not source.required)
        factory = field.default_factory
        is_constant = field.name in marked or factory is msgspec.NODEFAULT or is_constant_factory(factory)
        if needs_default and (field.required or not is_constant):
            return None

    return _record_conversion(old, cls, kept)


def _record_conversion(old: Any, cls: Any, kept: dict[str, tuple[str, Convert]]) -> Convert:
    """`kept` has the old name and the conversion of each field that the new class keeps."""
    build = _builder(cls)
    is_from_dict = isinstance(old, seen.TypedDictType)
    sources = [(name, source) for name, (source, _) in kept.items()]
    changes = [(name, convert) for name, (_, convert) in kept.items() if convert is not unchanged]
    keeps_unset = isinstance(old, ModelType) and is_model(cls)
    # `upgrade` may have converted a record already.
    finished_class = None if cls is typing.get_origin(old.cls) else cls

    def fields_of(record: Any) -> dict[str, Any]:
        if is_from_dict:
            return {name: record[source] for name, source in sources if source in record}
        fields = {name: getattr(record, source) for name, source in sources}
        if keeps_unset:
            unset = unset_names(record)
            fields[UNSET_KEY] = [name for name, source in sources if source in unset]
        return fields

    def at_once(record: Any) -> Any:
        if type(record) is finished_class:
            return record
        fields = fields_of(record)
        for name, convert in changes:
            if name in fields:
                fields[name] = convert(fields[name])
        return build(fields)

    def steps(record: Any) -> Steps:
        if type(record) is finished_class:
            return record
        fields = fields_of(record)
        for name, convert in changes:
            if name in fields:
                fields[name] = yield from converted(convert, fields[name])
        return build(fields)

    return Stepwise(steps) if any(isinstance(convert, Stepwise) for _, convert in changes) else at_once


def _builder(cls: Any) -> Callable[[dict[str, Any]], Any]:
    """Returns a function that creates a record as a restore does: what `__post_init__` assigns to
    the given fields is undone.
    """
    if issubclass(cls, (tuple, dict)):
        return lambda fields: cls(**fields)

    create = constructor(cls)
    if not hasattr(cls, "__post_init__"):
        return create
    assign: Any = msgspec.structs.force_setattr if issubclass(cls, msgspec.Struct) else object.__setattr__

    def build(fields: dict[str, Any]) -> Any:
        record = create(fields)
        for name, value in fields.items():
            assign(record, name, value)
        return record

    return build
