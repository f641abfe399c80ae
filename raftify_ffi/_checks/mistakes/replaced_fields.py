"""Recognises a field of a new record that gets another value before anything reads its default."""

from __future__ import annotations

import ast
import dataclasses

import msgspec

from .model_calls import sets_field
from .names import Scope, unbind
from .passed_fields import PassedFields
from .syntax import is_variable, nodes_in


class ReplacedField:
    """One field of the records that one function creates."""

    def __init__(self, name: str, scope: Scope, passed: PassedFields) -> None:
        self._name = name
        self._scope = scope
        self._passed = passed

    def is_replaced_after(self, creation: ast.Call) -> bool:
        statement = self._passed.parent_of(creation)
        match statement:
            case ast.Assign(targets=[ast.Name(id=variable)]) | ast.AnnAssign(target=ast.Name(id=variable)):
                block = self._passed.block_of(statement)
            case ast.Expr(value=ast.Call(func=ast.Attribute(attr="model_validate"))):
                return True  # it only validates, and discards the record
            case _:
                return self._replaces(creation)

        for following in block[block.index(statement) + 1 :]:
            uses = [one for one in nodes_in(following) if is_variable(one, variable)]
            relevant = [one for one in uses if not self._ignores_field(one)]
            if relevant:
                always_runs = isinstance(following, (ast.Assign, ast.AnnAssign, ast.Expr, ast.Return))
                return always_runs and all(map(self._replaces, relevant))
        return False

    def _ignores_field(self, record: ast.AST) -> bool:
        """Recognises the use of another field, and storing the record, which can still be changed afterwards."""
        match self._passed.parent_of(record):
            case ast.Attribute(attr=name) as attribute:
                user = self._passed.parent_of(attribute)
                is_method = isinstance(user, ast.Call) and user.func is attribute
                return name != self._name and not is_method
            case ast.Assign(targets=[ast.Subscript()]) | ast.Call(func=ast.Attribute(attr="append")):
                return True
        return False

    def _replaces(self, record: ast.AST) -> bool:
        """Returns whether the code around this use of a record sets the field, in it or in a copy."""
        user = self._passed.parent_of(record)
        around = self._passed.parent_of(user)
        match user, around:
            case ast.Attribute(attr=name, ctx=ast.Store()), ast.Assign() | ast.Tuple():
                return name == self._name
            case ast.Attribute(attr="model_copy"), ast.Call() as copy:
                update = self._passed.of_update(copy)
                return update is None or self._name in update
            case (ast.Attribute(), ast.Call() as call) | (ast.Call() as call, _):
                return self._sets_field(call)
        return False

    def _sets_field(self, call: ast.Call) -> bool:
        function = self._scope.resolve(call.func)
        if function is dataclasses.replace or function is msgspec.structs.replace:
            return any(one.arg in (self._name, None) for one in call.keywords)
        return sets_field(unbind(function)[0], self._name)
