"""The arguments of commands before `CHECKED_CONSTRAINT_FORMAT`, in which every node matches the patterns of models."""

import inspect
from collections.abc import Mapping
from typing import Any

from msgspec import Raw
from msgspec import inspect as seen

from ...._context.moment import RUNNING
from ...._formats import LINEAR_PATTERN_FORMAT
from ...._values.old_data.patterns import PatternCheck
from ...._values.types.annotations import Kind
from ...._values.types.type_info import slow_patterns_in, without_patterns
from ..arguments import ArgumentCodec


class MatchedArguments:
    def __init__(self, signature: inspect.Signature, kinds: Mapping[str, Kind]) -> None:
        fields = tuple(seen.Field(name, name, kind.info) for name, kind in kinds.items())
        info = seen.DataclassType(object, fields)
        self._slow_patterns = PatternCheck(info, slow_patterns_in(info))

        #: `_backtracking` matches every pattern with `re`. `_codec` skips the slow patterns.
        self._backtracking = self._codec = ArgumentCodec(signature, kinds)
        if self._slow_patterns:
            self._codec = ArgumentCodec(signature, {name: _without_slow_patterns(one) for name, one in kinds.items()})

    def write(self, arguments: tuple[Any, ...], named: dict[str, Any]) -> bytes:
        data = self._codec.write(arguments, named)
        if not self._slow_patterns:
            return data

        if RUNNING.format >= LINEAR_PATTERN_FORMAT:
            self._slow_patterns.check(data)
        elif not self._slow_patterns.passes_with_re(data):
            self._backtracking.peek(Raw(data))
        return data

    def read(self, data: Any, state: object, format: int) -> tuple[Any, ...]:
        if not self._slow_patterns:
            return self._codec.read(data, state)

        if format < LINEAR_PATTERN_FORMAT:
            # Callers do not know the format, and send valid strings that `re` would never finish with.
            codec = self._codec if self._slow_patterns.passes_with_re(data) else self._backtracking
            return codec.read(data, state)

        self._codec.peek(data)  # any other error of the decoder comes first
        self._slow_patterns.check(data)
        return self._codec.read(data, state)


def _without_slow_patterns(kind: Kind) -> Kind:
    return kind._replace(info=without_patterns(kind.info, slow_patterns_in(kind.info)))
