"""Finds the methods that cannot be called through the new class of a migration until its version is active.

Until then, the old class encodes the arguments and computes the result. A type that is merely wider is no problem,
because only the calls that use its new values fail.
"""

import ast
import inspect
from collections.abc import Iterator
from typing import Any, Final

from msgspec import inspect as seen

from ..._errors import Refused
from ..._replicated.codec.widening import members_of
from ..._replicated.definition.description import query_at
from ..._replicated.definition.interface import Interface
from ..._replicated.definition.methods import Command, Method
from ..._replicated.definition.replicated import signature_of
from ..._replicated.definition.signature import Signature
from ..._replicated.versions.results import result_reader
from ..._replicated.versions.sources import syntax_of
from ..mistakes.findings import Check
from ..mistakes.silencing import are_lines_silenced

_ADVICE: Final = (
    "Keep the types that it takes and returns, and convert them inside the method. Or keep the old method, and add the "
    "new one under another name. If nothing calls it before the activation, add "
    f"`# raftify: ignore[{Check.MIGRATION.value}]` to its `def` line"
)
#: How values are encoded. Types with different encodings share no value.
_ENCODINGS: Final[dict[type, str]] = {
    seen.NoneType: "nil",
    seen.BoolType: "bool",
    seen.IntType: "number",
    seen.FloatType: "number",
    seen.BytesType: "bytes",
    seen.DictType: "map",
    **dict.fromkeys((seen.StrType, seen.UUIDType, seen.DecimalType, seen.TimeDeltaType), "text"),
    **dict.fromkeys((seen.DateTimeType, seen.DateType, seen.TimeType), "text"),
    **dict.fromkeys((seen.ListType, seen.SetType, seen.FrozenSetType, seen.VarTupleType, seen.TupleType), "array"),
}


def failing_calls(interfaces: dict[int, Interface]) -> dict[int, dict[str, str]]:
    """Maps each version of an older class to the methods that fail while it is active, each with its message."""
    newest = interfaces[max(interfaces)]
    return {version: dict(_failures(old, newest)) for version, old in interfaces.items() if old.cls is not newest.cls}


def _failures(old: Interface, new: Interface) -> Iterator[tuple[str, str]]:
    owners = [(old.cls, old.layout, new.cls)]
    owners += [(part.cls, part.layout, new.parts[name].cls) for name, part in old.parts.items() if name in new.parts]

    for old_cls, layout, new_cls in owners:
        commands = layout.commands_in(old.version, None)
        for name in dir(new_cls):
            method = getattr(new_cls, name, None)
            if not isinstance(method, Method):
                continue

            before = getattr(old_cls, name, None)
            if isinstance(method, Command):
                active = commands.get(before.name if isinstance(before, Command) else method.name)
            else:
                active = query_at(before, old.version)

            reason = "" if active is None else _reason(method, active, old.version)
            if reason and not _is_silenced(method):
                where = f"{new_cls.__name__}.{name}"
                yield (
                    where,
                    f"calls of `{where}` fail while version {old.version} is active, because {reason}. {_ADVICE}",
                )


def _reason(method: Method[Any, Any, Any], active: Signature, version: int) -> str:
    """Returns why the calls fail, or "" if they work."""
    own = signature_of(method)
    if own is active.declared:
        return ""

    by_name = _argument_problem(own, active, {})
    by_position = _argument_problem(own, active, dict(zip(_positional_names(own), _positional_names(active))))
    if by_name and by_position:
        return by_name

    try:
        read = result_reader(method, active, version)
    except Refused:
        return "that version returns an incompatible type"
    if read is own.result and not _fits(active.result_kind.info, own.result_kind.info):
        return "that version's result lacks a field that has no default"
    return ""


def _positional_names(signature: Signature) -> list[str]:
    return [name for name, one in signature.parameters.items() if one.kind is not one.KEYWORD_ONLY]


def _argument_problem(own: Signature, active: Signature, old_names: dict[str, str]) -> str:
    """`old_names` has the parameters that receive the arguments which are passed by position."""
    can_encode_models = any(kind.models for kind in active.kinds.values())
    received = set()
    for name, parameter in own.parameters.items():
        old_name = old_names.get(name, name)
        if old_name in active.kinds and old_name not in received:
            received.add(old_name)
            sent, expected = own.kinds[name], active.kinds[old_name]
            has_become_model = sent.models and not expected.scalar and not can_encode_models
            if has_become_model or not _fits(sent.info, expected.info):
                return f"the argument `{name}` has an incompatible type in that version"
        elif parameter.default is parameter.empty:
            return f"that version has no argument `{name}`"

    for name, parameter in active.parameters.items():
        if name not in received and parameter.default is parameter.empty:
            return f"that version requires the argument `{name}`"
    return ""


def _fits(sent: seen.Type, expected: seen.Type) -> bool:
    """Returns whether the expected type may accept a value of the sent one. None and empty collections do not count."""
    members = members_of(sent)
    values = [one for one in members if not isinstance(one, seen.NoneType)]
    targets = members_of(expected)
    was_only_none = all(isinstance(one, seen.NoneType) for one in targets)
    if was_only_none or not values:
        values = members
    return any(_member_fits(value, target) for value in values for target in targets)


def _member_fits(sent: Any, expected: Any) -> bool:
    if isinstance(sent, seen.CustomType) or isinstance(expected, seen.CustomType):  # `Json`
        return True
    if isinstance(expected, seen.DecimalType) and "number" in _encodings_of(sent):
        return True
    if _encodings_of(sent).isdisjoint(_encodings_of(expected)):
        return False

    if _choices_of(sent) and _choices_of(expected):
        return not _choices_of(sent).isdisjoint(_choices_of(expected))
    if hasattr(sent, "fields") and hasattr(expected, "fields"):
        return _record_fits(sent, expected)
    if isinstance(sent, seen.TupleType) and isinstance(expected, seen.TupleType):
        has_same_length = len(sent.item_types) == len(expected.item_types)
        return has_same_length and all(map(_fits, sent.item_types, expected.item_types))

    shared = [
        name for name in ("item_type", "key_type", "value_type") if hasattr(sent, name) and hasattr(expected, name)
    ]
    return all(_fits(getattr(sent, name), getattr(expected, name)) for name in shared)


def _record_fits(sent: Any, expected: Any) -> bool:
    tags = {getattr(sent, "tag", None), getattr(expected, "tag", None)} - {None}
    if len(tags) > 1:
        return False

    given, wanted = _fields_of(sent), _fields_of(expected)
    unknown = [field for key, field in given.items() if key not in wanted]
    missing = [field for key, field in wanted.items() if key not in given]
    is_renamed = bool(unknown and missing)
    if is_renamed or any(field.required for field in unknown + missing):
        return False
    return all(_fits(field.type, wanted[key].type) for key, field in given.items() if key in wanted)


def _fields_of(record: Any) -> dict[int | str, seen.Field]:
    """Returns the fields by their places in the encoding."""
    if _is_array(record):
        return dict(enumerate(record.fields))
    return {field.encode_name: field for field in record.fields}


def _is_array(record: Any) -> bool:
    return isinstance(record, seen.NamedTupleType) or getattr(record, "array_like", False)


def _choices_of(kind: Any) -> set[Any]:
    if isinstance(kind, seen.EnumType):
        return {member.value for member in kind.cls}
    return set(kind.values) if isinstance(kind, seen.LiteralType) else set()


def _encodings_of(kind: Any) -> set[str]:
    if hasattr(kind, "fields"):
        return {"array" if _is_array(kind) else "map"}
    if choices := _choices_of(kind):
        return {_ENCODINGS[type(seen.type_info(type(value)))] for value in choices}
    return {_ENCODINGS[type(kind)]}


def _is_silenced(method: Method[Any, Any, Any]) -> bool:
    function = inspect.unwrap(method.function)
    try:
        tree = syntax_of(function) if inspect.isfunction(function) else None
    except RecursionError:  # its file is nested too deeply
        return False
    if not isinstance(tree, ast.FunctionDef):
        return False

    last_line = max(tree.lineno, tree.body[0].lineno - 1)
    return are_lines_silenced(Check.MIGRATION, function.__code__.co_filename, tree.lineno, last_line)
