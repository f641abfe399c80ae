"""`ConstraintCheck`: tells whether a decoded value breaks a constraint of its type."""

import operator
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable
from typing import Any

from msgspec import NODEFAULT

from .declared import Scope
from .rule import Rule
from .visitors import Place, Visitor, all_of, part_of, visitor_for


class ConstraintCheck:
    def __init__(self, visitor: Visitor) -> None:
        self._visit = visitor

    @classmethod
    def of(cls, place: str, annotation: Any, default: Any = NODEFAULT) -> ConstraintCheck | None:
        """Returns None if the type has no constraints."""
        visitor = visitor_for(annotation, Place(place, Scope.ALL))
        if default is not NODEFAULT:
            visitor = part_of(lambda value: value, visitor, default)
        return visitor and cls(visitor)

    @classmethod
    def of_arguments(cls, parameters: Iterable[tuple[str, Any, Any]], scope: Scope) -> ConstraintCheck | None:
        """Takes the name, type and default of each parameter. The check then takes a tuple of arguments."""
        visitors = [
            part_of(operator.itemgetter(number), visitor_for(annotation, Place(name, scope)), default)
            for number, (name, annotation, default) in enumerate(parameters)
        ]
        visitor = all_of(visitors)
        return visitor and cls(visitor)

    def problem(self, value: Any) -> str | None:
        return self._visit(value, _judge)

    def new_problem(self, value: Any, get_previous: Callable[[], Any]) -> str | None:
        """Ignores what the previous value has in the same place. `get_previous` returns `NODEFAULT` if there is none."""
        return self._visit(value, _Previous(self._visit, get_previous).judge)


def _judge(rule: Rule, value: Any) -> str | None:
    problem = rule.problem(value)
    return problem and f"`{rule.place}` is invalid: {problem}"


class _Previous:
    """The constrained values of a row before its change. It is decoded only if they matter."""

    def __init__(self, visitor: Visitor, get: Callable[[], Any]) -> None:
        self._visit, self._get = visitor, get
        self._values: dict[Rule, list[Any]] | None = None
        self._marks: dict[Rule, set[Hashable]] = {}

    def judge(self, rule: Rule, value: Any) -> str | None:
        if rule.is_slow and self._has(rule, value):
            return None
        problem = _judge(rule, value)
        return None if problem is None or self._has(rule, value) else problem

    def _has(self, rule: Rule, value: Any) -> bool:
        if self._values is None:
            self._values = self._collect()
        if rule not in self._marks:
            self._marks[rule] = {mark for one in self._values[rule] for mark in rule.marks(one)}
        return rule.marks(value) <= self._marks[rule]

    def _collect(self) -> dict[Rule, list[Any]]:
        values: dict[Rule, list[Any]] = defaultdict(list)
        previous = self._get()
        if previous is not NODEFAULT:
            self._visit(previous, lambda rule, value: values[rule].append(value))
        return values
