"""Finds the default factories and validators that run when a command creates a pydantic model, or assigns a field."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from typing import Any, Final

from ..._replicated.codec.model_fields import model_fields
from ..._util.models import is_model
from .fallbacks import Arguments
from .names import Bound, Instance, Scope, class_of, is_a

#: The options of `model_dump` that add no key.
_DUMP_OPTIONS: Final = {"exclude", "exclude_defaults", "exclude_none", "exclude_unset", "include", "mode"}

#: The names that a call may pass, or None if they are not known.
Names = set[str] | None


def creating_method(function: Any) -> str | None:
    """Returns "model_validate" or "model_construct" if the function is that method of a model's class."""
    if not is_a(function, Bound) or not is_a(function.receiver, type) or not is_model(function.receiver):
        return None
    is_inherited = function.function.__module__.startswith("pydantic.")
    name: str = function.function.__name__
    return name if is_inherited and name in ("model_validate", "model_construct") else None


def keyword_names(call: ast.Call, scope: Scope) -> Names:
    return _union([_keys_of(one.value, scope) if one.arg is None else {one.arg} for one in call.keywords])


def validated_names(call: ast.Call, scope: Scope) -> Names:
    """Returns the keys or attributes of the argument of `model_validate`."""
    if not call.args:
        return None
    source = _model_class_of(call.args[0], scope)
    return _keys_of(call.args[0], scope) if source is None else {*source.model_fields, *dir(source)}


def _keys_of(node: ast.expr, scope: Scope) -> Names:
    match node:
        case ast.Dict(keys=keys, values=values):
            return _union([_keys_of(value, scope) if key is None else _key(key) for key, value in zip(keys, values)])
        case ast.BinOp(left=left, op=ast.BitOr(), right=right):
            return _union([_keys_of(left, scope), _keys_of(right, scope)])
        case ast.Call(func=ast.Attribute(value=owner, attr="model_dump"), keywords=options):
            source = _model_class_of(owner, scope)
            if source is not None and _dumps_by_name(source) and all(one.arg in _DUMP_OPTIONS for one in options):
                return {*source.model_fields, *source.model_computed_fields}
    return None


def _key(node: ast.expr) -> Names:
    return {str(node.value)} if isinstance(node, ast.Constant) else None


def _union(parts: list[Names]) -> Names:
    return None if None in parts else {name for part in parts for name in part or ()}


def _model_class_of(node: ast.expr, scope: Scope) -> Any:
    cls = class_of(scope.resolve(node))
    return cls if is_model(cls) else None


def _dumps_by_name(cls: Any) -> bool:
    has_own_dump = cls.__pydantic_decorators__.model_serializers or cls.model_dump.__module__ != "pydantic.main"
    return not has_own_dump and not cls.model_config.get("serialize_by_alias")


def omitted_model_factories(cls: Any, names: Names) -> list[tuple[str, Any]]:
    """Returns the name and the default factory of each field that is certainly not among the names."""
    omitted = [one for one in model_fields(cls) if names is not None and names.isdisjoint(one.keywords)]
    return [(one.name, one.factory) for one in omitted if callable(one.factory)]


def validators_of_creation(cls: Any, names: Names) -> Iterator[tuple[Any, Arguments]]:
    """Yields the validators that run, with their arguments. A field that may be passed is assumed to have a value."""
    fields = model_fields(cls)
    passed = {one.name for one in fields if names is None or not names.isdisjoint(one.keywords)}
    required = {name for name, field in cls.model_fields.items() if field.is_required()}
    return _validators(cls, validated=required if names is None else passed, with_value=passed)


def validators_of_assignment(target: ast.Attribute, scope: Scope) -> Iterator[tuple[Any, Arguments]]:
    cls = _model_class_of(target.value, scope)
    if cls is not None and cls.model_config.get("validate_assignment") and target.attr in cls.model_fields:
        yield from _validators(cls, validated={target.attr}, with_value=set(cls.model_fields))


def _validators(cls: Any, validated: set[str], with_value: set[str]) -> Iterator[tuple[Any, Arguments]]:
    decorators = cls.__pydantic_decorators__
    for one in decorators.field_validators.values():
        if "*" in one.info.fields or not validated.isdisjoint(one.info.fields):
            yield one.func, Arguments(positional=(True,))

    # Any other model validator gets raw data, in which we cannot tell whether its fallbacks run.
    fields = frozenset(f"self.{name}" for name in with_value)
    for one in decorators.model_validators.values():
        if one.info.mode == "after":
            yield Bound(one.func, Instance(cls)), Arguments(fields=fields)
