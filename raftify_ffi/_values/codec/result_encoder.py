"""Encodes the results of methods. `row_codec.py` extends this for the rows of tables."""

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from ..._context.moment import RESERVED_ATTRIBUTE, RUNNING
from ..._util.canonical import SETS, ordered
from ..._util.large_values import check_room, size_of
from ..types.annotations import Kind
from ..types.table_types import TableBacked
from .coders import safe_encoder
from .compare import identical, loss
from .value_codec import Codec, is_exact, types_in

_encode: Final = safe_encoder(models=False)


class ResultEncoder:
    """Returns the same bytes on every node and in every release, or raises the same error."""

    def __init__(self, kind: Kind) -> None:
        self._kind = kind
        self._codec = Codec(kind)
        self._encode_lossless = self._codec.lossless.encode

    def encode(self, value: Any, state: Any = None) -> bytes:
        """Encodes the result of a method of `state`, or without one, the row of a table."""
        kind = self._kind
        if kind.additions and RUNNING.drafts is not None:
            return self._convert(value, state)  # an added field may differ from what the record holds

        data = self._encode_lossless(value)
        if data is None:
            return self._convert(value, state)
        return self._canonical(self._codec.read(data)) if kind.sets else data

    def _convert(self, value: Any, state: Any) -> bytes:
        """Converts a value to the declared type, or raises."""
        check_room(size_of(value))
        data = self._convert_simple(value)
        if data is not None:
            return data

        if isinstance(value, TableBacked) and isinstance(value, Mapping):
            value = dict(value.items())
        if state is None:
            return self._convert_exactly(value, is_strict=True)
        if is_exact(state):
            return self._convert_exactly(value, is_strict=state.__dict__[RESERVED_ATTRIBUTE]._strict)
        return self._convert_in_format_1(value)

    def _convert_simple(self, value: Any) -> bytes | None:
        """Encodes the values that keep the rules of library format 1 in all later formats. These
        accept more, such as `{}` for a record with defaults, and have other error messages.
        """
        cls = type(value)
        if cls in self._kind.exact:
            return self._codec.round_trip_in_format_1(value)[0]
        if cls in (list, dict) and not value:
            return self._convert_in_format_1(value)
        if cls is bool and int in self._kind.exact:
            return _encode(int(value))  # a bool is an int, both in Python and for type checkers
        if cls not in self._kind.flat:
            return None

        try:
            data, decoded = self._codec.round_trip_in_format_1(value)
            if isinstance(value, tuple):
                return data
            is_unchanged = getattr(value, "__dict__", None) == getattr(decoded, "__dict__", None)
        except TypeError, ValueError, OverflowError, msgspec.MsgspecError:
            return None
        return data if is_unchanged else None

    def _convert_exactly(self, value: Any, is_strict: bool, may_have_sets: bool = True) -> bytes:
        # Only queries may return numpy's numbers. A command that returns one fails, and old entries must
        # replay to that result.
        encode = safe_encoder(models=self._kind.models, numpy=bool(RUNNING.asks))
        data, decoded = self._codec.round_trip(value, keep_ints=False, encoder=encode)

        if not identical(value, decoded):
            if may_have_sets:
                self._reject_undeclared_sets(value)
            lost = loss(value, decoded)
            if lost and is_strict:
                raise TypeError(f"it contains {lost}")
            if lost:
                return self._convert_in_format_1(value)
            data = self._canonical(decoded) if self._kind.dataclasses else self._codec.encode(decoded)

        return self._canonical(decoded) if self._kind.sets else data

    def _convert_in_format_1(self, value: Any) -> bytes:
        self._reject_undeclared_sets(value)
        data, decoded = self._codec.round_trip_in_format_1(value)
        if self._kind.sets:
            return _encode(ordered(decoded, digits=True, models=self._kind.models))
        if self._kind.floats:
            # An int in a float field has become a float on nodes that have restored a snapshot since.
            return self._codec.round_trip_in_format_1(decoded)[0]
        return data

    def _reject_undeclared_sets(self, value: Any) -> None:
        if not self._kind.sets and not types_in(value, self._kind.models).isdisjoint(SETS):
            raise TypeError("the order of a set differs between nodes; use sorted(…)")

    def _canonical(self, value: Any) -> bytes:
        """Encodes a value with its sets sorted, and with the defaults that only its classes hold."""
        return _encode(ordered(value, digits=True, offsets=True, models=self._kind.models))
