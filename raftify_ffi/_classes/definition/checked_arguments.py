"""Adds the constraints that pydantic checks to the codec of a method's arguments.

Versions of pydantic may disagree, so they never decide the outcome of a log entry. The caller and the leader check a
command, and the node that answers checks a query.
"""

import inspect
from collections.abc import Mapping
from functools import cached_property
from types import SimpleNamespace
from typing import Any, Final

import msgspec

from ..._context.moment import RESERVED_ATTRIBUTE, RUNNING, Moment, replays_format_before
from ..._formats import CHECKED_CONSTRAINT_FORMAT
from ..._values.constraints.check import ConstraintCheck
from ..._values.constraints.declared import Scope
from ..._values.types.annotations import Kind
from ..._values.types.type_info import patterns_in_models, type_info, without_patterns
from .arguments import ArgumentCodec, Arguments
from .zoned_calls import plain_arguments
lazy from .old_data.matched_arguments import MatchedArguments

#: Takes the place of the state when the leader reads a call that it may log. The state may have an older format.
BEFORE_LOG: Final = SimpleNamespace({RESERVED_ATTRIBUTE: Moment()})


def arguments_for(signature: inspect.Signature, kinds: Mapping[str, Kind], scope: Scope) -> Arguments:
    """Arguments without such constraints get the plain codec."""
    defaults = {name: one.default for name, one in signature.parameters.items() if one.default is not one.empty}
    parameters = [(name, kind.annotation, defaults.get(name, msgspec.NODEFAULT)) for name, kind in kinds.items()]
    constraints = ConstraintCheck.of_arguments(parameters, scope)
    if constraints is None:
        return ArgumentCodec(signature, kinds)
    return CheckedArguments(signature, kinds, constraints, scope)


def load_older_arguments() -> None:
    """Completes the lazy import. While an entry is applied, a failed import would stop the node."""
    _ = MatchedArguments


class CheckedArguments:
    note = b""

    def __init__(
        self, signature: inspect.Signature, kinds: Mapping[str, Kind], constraints: ConstraintCheck, scope: Scope
    ) -> None:
        self._signature, self._kinds = signature, kinds
        self._constraints = constraints
        #: Otherwise every node runs the commands.
        self._runs_on_leader = scope is Scope.ALL

        self._codec = ArgumentCodec(signature, {name: _unconstrained(kind, scope) for name, kind in kinds.items()})
        self.keyword_only = self._codec.keyword_only
        self.is_ambiguous = self._codec.is_ambiguous

    @cached_property
    def _older(self) -> MatchedArguments:
        return MatchedArguments(self._signature, self._kinds)

    def write(self, arguments: tuple[Any, ...], named: dict[str, Any]) -> bytes:
        if replays_format_before(CHECKED_CONSTRAINT_FORMAT):  # it calls an object without a node
            return self._older.write(arguments, named)
        data = self._codec.write(arguments, named)
        self._check(self._codec.peek(msgspec.Raw(plain_arguments(data))))
        return data

    def peek(self, data: Any) -> tuple[Any, ...]:
        return self._codec.peek(data)

    def read(self, data: bytes | memoryview | msgspec.Raw, state: Any, may_have_zones: bool = False) -> tuple[Any, ...]:
        if not RUNNING.asks and (format := self._format_of(state)) < CHECKED_CONSTRAINT_FORMAT:
            return self._older.read(data, state, format)

        values = self._codec.read(data, state, may_have_zones)
        if self._runs_on_leader or RUNNING.asks or state is BEFORE_LOG:
            self._check(values)
        return values

    def _format_of(self, state: Any) -> int:
        """Nothing replays the commands that a leader runs, so the cluster's format does not matter for them."""
        if self._runs_on_leader:
            return RUNNING.format or CHECKED_CONSTRAINT_FORMAT
        format: int = state.__dict__[RESERVED_ATTRIBUTE]._running_format()
        return format

    def _check(self, values: tuple[Any, ...]) -> None:
        if problem := self._constraints.problem(values):
            raise ValueError(problem)


def _unconstrained(kind: Kind, scope: Scope) -> Kind:
    """Returns the type without the constraints of models that pydantic checks in this scope."""
    info = type_info(kind.annotation) if scope is Scope.ALL and kind.models else kind.info
    return kind._replace(info=without_patterns(info, patterns_in_models(info)))
