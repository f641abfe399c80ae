"""Works out which fields a call passes to a record, also through a dict such as the dump of another record."""

import ast
import dataclasses
import enum
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

import msgspec

from ..._replicated.codec.compare import field_names
from ..._util.models import is_model
from .names import Instance, Scope, class_of, is_a, is_inferred
from .outputs import is_logging
from .syntax import children_of, is_variable, nodes_in

#: The options of `model_dump` that add no key.
_PLAIN_DUMP_OPTIONS: Final = {"exclude", "exclude_defaults", "exclude_none", "exclude_unset", "include", "mode"}
_DUMP_OPTIONS: Final = {*_PLAIN_DUMP_OPTIONS, "round_trip", "warnings"}
_DUMP_METHODS: Final = ("dict", "model_dump", "model_dump_json")
#: The methods that add no key to their own dict.
_READING_METHODS: Final = ("copy", "get", "items", "keys", "pop", "values")
#: The methods and functions that add no key to a dict which they get as an argument.
_COPYING_METHODS: Final = ("model_copy", "model_validate", "parse_obj", "update")
_READING_FUNCTIONS: Final = (bool, dict, len, list, repr, set, sorted, str)
#: These use a dict without changing it or keeping it.
_READING_NODES: Final = (ast.BinOp, ast.Compare, ast.For, ast.FormattedValue, ast.If, ast.UnaryOp, ast.comprehension)


class Passed(enum.IntEnum):
    """What a field may get, from the least to the most that pydantic then validates."""

    NONE = 0
    OBJECT = 1
    #: Any model within the value has become a dict, so it is validated again.
    DUMP = 2


#: The fields that a call may pass, or None if they are not known.
Fields = dict[str, Passed] | None


class _Change(NamedTuple):
    #: Where a variable is assigned, or its dict is changed.
    place: ast.Name
    #: What the dict may have afterwards.
    fields: Fields


class PassedFields:
    """Follows the dicts in the variables of one function. The caller reports each node in the order in which it runs."""

    def __init__(
        self, scope: Scope, tree: ast.FunctionDef | ast.Lambda, nodes: list[ast.AST], passed: dict[str, Any]
    ) -> None:
        """`nodes` lists every node in the function, and `passed` has what is known of its arguments."""
        self._passed = dict(passed)
        self._scope = scope
        self._tree = tree
        self._nodes = nodes
        self._changes: dict[str, list[_Change]] = {}
        self._parents: dict[ast.AST, ast.AST] = {}

    # ---- calls -------------------------------------------------------------------------------------------------------

    def of_keywords(self, call: ast.Call) -> Fields:
        return _merged(
            self.of_dict(one.value) if one.arg is None else {one.arg: _passed(one.value)} for one in call.keywords
        )

    def of_validation(self, call: ast.Call) -> Fields:
        """Returns the keys or attributes of the argument of `model_validate`, with those of SQLModel's `update=`."""
        if not call.args:
            return None

        source = self.record_class_of(call.args[0])
        if source is None:
            fields = self.of_dict(call.args[0])
        else:
            fields = dict.fromkeys((*(field_names(source) or ()), *dir(source)), Passed.OBJECT)
        return _merged([fields, self.of_update(call)])

    def of_update(self, call: ast.Call) -> Fields:
        return _merged(self.of_dict(one.value) for one in call.keywords if one.arg in ("update", None))

    def of_assignment(self, target: ast.Attribute) -> Passed:
        statement = self.parent_of(target)
        return _passed(statement.value) if isinstance(statement, ast.Assign) else Passed.OBJECT

    def assigned_after(self, call: ast.Call) -> set[str]:
        """Returns the fields that the call's result gets right afterwards, as in `note.id = …`."""
        statement = self.parent_of(call)
        match statement:
            case ast.Attribute(attr="model_copy") if isinstance(copy := self.parent_of(statement), ast.Call):
                return set(self.of_update(copy) or ())
            case ast.Assign(targets=[ast.Name(id=variable)]) | ast.AnnAssign(target=ast.Name(id=variable)):
                block = self.block_of(statement)
            case _:
                return set()

        names = set()
        for following in block[block.index(statement) + 1 :]:
            match following:
                case ast.Assign(targets=[ast.Attribute(value=ast.Name(id=owner), attr=name)]) if owner == variable:
                    if any(is_variable(one, variable) for one in nodes_in(following.value)):
                        break
                    names.add(name)
                case _ if isinstance(following, ast.Return) or any(
                    is_variable(one, variable) for one in nodes_in(following)
                ):
                    break
        return names

    def is_only_dumped(self, call: ast.Call) -> bool:
        """Returns whether nothing but `model_dump` uses the call's result."""
        uses: list[ast.AST] = [call]
        match self.parent_of(call):
            case ast.Assign(targets=[ast.Name() as target]) | ast.AnnAssign(target=ast.Name() as target):
                uses = [one for one in self._nodes if is_variable(one, target.id) and one is not target]

        users = [self.parent_of(one) for one in uses]
        return bool(users) and all(isinstance(one, ast.Attribute) and one.attr in _DUMP_METHODS for one in users)

    def record_class_of(self, node: ast.expr) -> Any:
        """Returns the class of a model, a dataclass or a Struct, or else None."""
        match node:
            case ast.Call(func=ast.Attribute(value=original, attr="model_copy")):
                return self.record_class_of(original)

        cls = class_of(self._scope.resolve(node))
        passed = self._passed.get(node.id) if isinstance(node, ast.Name) else None
        if is_a(passed, Instance) and cls in class_of(passed).__mro__:  # the annotation may name a base class
            cls = class_of(passed)

        # A class without fields, such as `BaseModel`, stands for its subclasses.
        return cls if is_a(cls, type) and field_names(cls) else None

    # ---- what a call shows by itself ---------------------------------------------------------------------------------

    def shown_by_keywords(self, call: ast.Call) -> Fields:
        """Like `of_keywords`, but reads only literals and plain dumps within the call, and follows no variable."""
        return _merged(
            self._shown_by(one.value) if one.arg is None else {one.arg: Passed.OBJECT} for one in call.keywords
        )

    def shown_by_validation(self, call: ast.Call) -> Fields:
        if not call.args:
            return None

        source = self._declared_model(call.args[0])
        if source is None:
            return self._shown_by(call.args[0])
        return dict.fromkeys((*source.model_fields, *dir(source)), Passed.OBJECT)

    def _shown_by(self, node: ast.expr) -> Fields:
        match node:
            case ast.Dict(keys=keys, values=values):
                return _merged(
                    self._shown_by(value) if key is None else _entry(key, value) for key, value in zip(keys, values)
                )
            case ast.BinOp(left=left, op=ast.BitOr(), right=right):
                return _merged([self._shown_by(left), self._shown_by(right)])
            case ast.Call(func=ast.Attribute(value=record, attr="model_dump"), keywords=options):
                source = self._declared_model(record)
                is_plain = all(one.arg in _PLAIN_DUMP_OPTIONS for one in options)
                if is_plain and source and is_of_pydantic(source.model_dump) and _dumps_by_name(source, "model_dump"):
                    return dict.fromkeys((*source.model_fields, *source.model_computed_fields), Passed.DUMP)
        return None

    def _declared_model(self, node: ast.expr) -> Any:
        """Unlike `record_class_of`, it takes `BaseModel` for a model without fields, if no subclass is known."""
        value = self._scope.resolve(node)
        if is_inferred(value) or not is_model(class_of(value)):
            return None
        return self.record_class_of(node) or class_of(value)

    # ---- dicts -------------------------------------------------------------------------------------------------------

    def of_dict(self, node: ast.expr) -> Fields:
        match node:
            case ast.Name():
                return self._of_variable(node)
            case ast.Dict(keys=keys, values=values):
                return _merged(
                    self.of_dict(value) if key is None else _entry(key, value) for key, value in zip(keys, values)
                )
            case ast.BinOp(left=left, op=ast.BitOr(), right=right):
                return _merged([self.of_dict(left), self.of_dict(right)])
            case ast.IfExp(body=body, orelse=orelse):
                return _either(self.of_dict(body), self.of_dict(orelse))
            case ast.DictComp(key=ast.Name(id=name), generators=[loop]):
                match loop.target, loop.iter:
                    case ast.Tuple(elts=[key, _]), ast.Call(func=ast.Attribute(value=source, attr="items")):
                        return self.of_dict(source) if is_variable(key, name) else None
            case ast.Attribute(value=record, attr="__dict__"):
                return self._of_model(record)
            case ast.Call():
                return self._of_result(node)
        return None

    def _of_result(self, call: ast.Call) -> Fields:
        match call:
            case ast.Call(func=ast.Attribute(value=record, attr="model_dump" | "dict" as method), args=[]):
                return _dumped(self.record_class_of(record), method, call.keywords)
            case ast.Call(func=ast.Attribute(value=source, attr="copy"), args=[], keywords=[]):
                return self.of_dict(source)
            case ast.Call(func=ast.Attribute(value=ast.Call())):
                return None  # resolving each link of a long chain of calls is slow

        function = self._scope.resolve(call.func)
        if function is dict:
            sources = [self._of_model(one) or self.of_dict(one) for one in call.args]
            return _merged([*sources, self.of_keywords(call)])
        if len(call.args) != 1 or call.keywords:
            return None
        if function is vars:
            return self._of_model(call.args[0])
        if function is dataclasses.asdict or function is msgspec.structs.asdict:
            cls = self.record_class_of(call.args[0])
            return None if cls is None else dict.fromkeys(field_names(cls) or (), Passed.OBJECT)
        return None

    def _of_model(self, node: ast.expr) -> Fields:
        """Any other record may have attributes that are not fields."""
        cls = self.record_class_of(node)
        return dict.fromkeys(cls.model_fields, Passed.OBJECT) if is_model(cls) else None

    # ---- variables ---------------------------------------------------------------------------------------------------

    def assign(self, target: ast.expr, value: ast.expr | None) -> None:
        """`value` is None if the source does not show it, as for the variable of a loop."""
        if isinstance(target, (ast.Tuple, ast.List)):
            for inner in target.elts:
                self.assign(inner, None)
        if not isinstance(target, ast.Name):
            return

        self._passed.pop(target.id, None)
        fields = None if value is None else self.of_dict(value)
        if fields is not None and self._has_other_name(target.id, self.parent_of(target)):
            fields = None
        self._record(target, fields)

    def use(self, node: ast.Name) -> None:
        """Applies what the code around a variable does to its dict. A use that is not understood may add any key."""
        if all(change.fields is None for change in self._changes.get(node.id, ())):
            return

        parent = self.parent_of(node)
        around = self.parent_of(parent)
        match parent, around:
            case ast.Subscript(slice=key, ctx=ast.Store()), ast.Assign(value=value) | ast.AnnAssign(
                value=ast.expr() as value
            ):
                self._add(node, _entry(key, value), overrides=True)
            case ast.Subscript(slice=key, ctx=ast.Store()), _:
                self._add(node, _entry(key, node), overrides=False)
            case ast.Subscript(slice=ast.Constant(value=key), ctx=ast.Del()), _:
                self._remove(node, key)
            case ast.Attribute(attr="pop"), ast.Call(args=[ast.Constant(value=key), *_]):
                self._remove(node, key)
            case ast.Attribute(attr="setdefault"), ast.Call(args=[key, value]):
                self._add(node, _entry(key, value), overrides=False)
            case ast.Attribute(attr="update"), ast.Call() as call:
                added = _merged([*map(self.of_dict, call.args), self.of_keywords(call)])
                self._add(node, added, overrides=True)
            case ast.AugAssign(target=target, op=ast.BitOr(), value=value), _ if target is node:
                self._add(node, self.of_dict(value), overrides=True)
            case _ if isinstance(node.ctx, ast.Load) and not self._only_reads(node, parent, around):
                self._record(node, None)

    def _add(self, variable: ast.Name, added: Fields, *, overrides: bool) -> None:
        known = self._of_variable(variable)
        self._record(variable, _merged([known, added]) if overrides else _either(known, added))

    def _remove(self, variable: ast.Name, key: object) -> None:
        known = self._of_variable(variable)
        if known is not None:
            self._record(variable, {field: passed for field, passed in known.items() if field != key})

    def _record(self, variable: ast.Name, fields: Fields) -> None:
        self._changes.setdefault(variable.id, []).append(_Change(variable, fields))

    def _of_variable(self, variable: ast.Name) -> Fields:
        """Combines the changes back to the last one that certainly runs before this use."""
        changes = self._changes.get(variable.id)
        if not changes or changes[-1].fields is None:
            return None

        statements = self._statements_around(variable)
        fields: Fields = {}
        for change in reversed(changes):
            fields = _either(fields, change.fields)
            if fields is None:
                return None

            around_change = self._statements_around(change.place)
            if around_change and any(one in statements for one in self.block_of(around_change[0])):
                loops = [
                    one for one in statements if isinstance(one, (ast.For, ast.While)) and one not in around_change
                ]
                return None if any(_assigns(loop, variable.id) for loop in loops) else fields

        is_parameter = any(isinstance(one, ast.arg) and one.arg == variable.id for one in ast.walk(self._tree.args))
        return None if is_parameter else fields

    def _statements_around(self, node: ast.AST) -> list[ast.stmt]:
        """Returns the innermost one first."""
        statements = []
        while (node := self.parent_of(node)) is not self._tree:
            if isinstance(node, ast.stmt):
                statements.append(node)
        return statements

    def _only_reads(self, node: ast.Name, parent: ast.AST, around: ast.AST) -> bool:
        match parent:
            case ast.Subscript() | ast.keyword(arg=None) | ast.AugAssign() | ast.Return():
                return True
            case ast.Attribute(attr=method):
                return method in _READING_METHODS
            case ast.Dict(keys=keys, values=values):
                return any(key is None and value is node for key, value in zip(keys, values))
            case ast.Call() | ast.keyword():
                call = parent if isinstance(parent, ast.Call) else around
                return isinstance(call, ast.Call) and self._only_reads_arguments(call)
        return isinstance(parent, _READING_NODES)

    def _only_reads_arguments(self, call: ast.Call) -> bool:
        if isinstance(call.func, ast.Attribute) and call.func.attr in _COPYING_METHODS:
            owner = self._scope.resolve(call.func.value)
            if call.func.attr != "update" or class_of(owner) is dict or self.of_dict(call.func.value) is not None:
                return True
        function = self._scope.resolve(call.func)
        return any(function is one for one in _READING_FUNCTIONS) or is_logging(call, self._scope)

    def _has_other_name(self, name: str, assignment: ast.AST) -> bool:
        """Returns whether other code can change the dict: through a second target, a pattern or another function."""
        if isinstance(assignment, ast.Assign) and len(assignment.targets) > 1:
            return True
        if isinstance(assignment, ast.NamedExpr):
            return not isinstance(self.parent_of(assignment), _READING_NODES)

        for node in self._nodes:
            if isinstance(node, (ast.Global, ast.Nonlocal)) and name in node.names:
                return True
            if isinstance(node, ast.MatchAs) and node.name == name:
                return True
            if isinstance(node, ast.MatchMapping) and node.rest == name:
                return True
            is_nested = isinstance(node, (ast.FunctionDef, ast.Lambda)) and node is not self._tree
            if is_nested and any(is_variable(one, name) for one in nodes_in(node)):
                return True
        return False

    def parent_of(self, node: ast.AST) -> ast.AST:
        if not self._parents:  # most functions never need them
            self._parents = {child: parent for parent in self._nodes for child in children_of(parent)}
        return self._parents.get(node, self._tree)

    def block_of(self, statement: ast.AST) -> list[Any]:
        parent = self.parent_of(statement)
        blocks = (getattr(parent, name, None) for name in ("body", "orelse", "finalbody"))
        return next((block for block in blocks if isinstance(block, list) and statement in block), [statement])


def is_of_model_library(function: Any) -> bool:
    """Returns whether the application has not overridden this method of a model."""
    return bool(function.__module__.partition(".")[0] in ("pydantic", "sqlmodel"))


def is_of_pydantic(function: Any) -> bool:
    return bool(function.__module__.startswith("pydantic."))


def _dumped(cls: Any, method: str, options: list[ast.keyword]) -> Fields:
    if not is_model(cls) or not _dumps_by_name(cls, method) or not all(one.arg in _DUMP_OPTIONS for one in options):
        return None

    if cls.model_config.get("extra") == "allow":
        return None

    names = {*cls.model_fields, *cls.model_computed_fields}
    for option in options:
        if option.arg == "exclude":
            names -= _literal_names(option.value) or set()
        elif option.arg == "include":
            names &= _literal_names(option.value) or names
    return dict.fromkeys(names, Passed.DUMP)


def _dumps_by_name(cls: Any, method: str) -> bool:
    is_inherited = is_of_model_library(cls.model_dump) and is_of_model_library(getattr(cls, method))
    has_serializer = bool(cls.__pydantic_decorators__.model_serializers)
    return is_inherited and not has_serializer and not cls.model_config.get("serialize_by_alias")


def _literal_names(node: ast.expr) -> set[str] | None:
    if not isinstance(node, (ast.Set, ast.List, ast.Tuple)):
        return None
    names = [str(one.value) for one in node.elts if isinstance(one, ast.Constant)]
    return set(names) if len(names) == len(node.elts) else None


def _assigns(statement: ast.stmt, name: str) -> bool:
    return any(
        isinstance(one, ast.Name) and one.id == name and isinstance(one.ctx, ast.Store) for one in nodes_in(statement)
    )


def _passed(value: ast.expr) -> Passed:
    match value:
        case ast.Constant(value=None):
            return Passed.NONE
        case ast.Call(func=ast.Attribute(attr="model_dump")):
            return Passed.DUMP
    return Passed.OBJECT


def _entry(key: ast.expr, value: ast.expr) -> Fields:
    return {str(key.value): _passed(value)} if isinstance(key, ast.Constant) else None


def _merged(parts: Iterable[Fields]) -> Fields:
    """A later part overrides an earlier one."""
    merged: dict[str, Passed] = {}
    for part in parts:
        if part is None:
            return None
        merged |= part
    return merged


def _either(one: Fields, other: Fields) -> Fields:
    if one is None or other is None:
        return None
    return one | {name: max(passed, one.get(name, passed)) for name, passed in other.items()}
