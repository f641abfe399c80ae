"""Encodes the results of methods. `row_codec.py` extends this for the rows of tables."""

from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property
from typing import Any, Final

import msgspec

from ..._context.moment import RESERVED_ATTRIBUTE, RUNNING, running_format
from ..._formats import STRICT_CONVERSION_FORMAT, ZONED_CALL_FORMAT
from ..._util.canonical import SETS, encode, ordered
from ..._util.large_values import TOO_DEEP, check_room, size_of
from ..types.annotations import Kind
from ..types.table_types import TableBacked
from .coders import Decode, safe_encoder
from .compare import identical, loss
from .foreign_defaults import ForeignDefaults
from .json_values import JsonValues
from .rebuilding import without_frozendicts, without_numpy_numbers
from .renaming import Renaming
from .unknown_members import unknown_members
from .validation import contents
from .value_codec import Codec, is_exact, types_in
from .zoned_decoder import ZonedDecoder
from .zones import EXACT_TIMES, NAMED_ZONES, PLAIN_OFFSETS, REPORTED_TIMES, TimeForm

_encode: Final = safe_encoder(models=False)
_CONVERSION_ERRORS: Final = (TypeError, ValueError, msgspec.MsgspecError)


class ResultEncoder:
    """Returns the same bytes on every node and in every release, or raises the same error."""

    def __init__(self, kind: Kind, *, keeps_zones: bool = False) -> None:
        """`keeps_zones` is for the callers that ask for them."""
        self._kind = kind
        self._keeps_zones = keeps_zones
        self._zoned = ZonedDecoder(kind)
        self._codec = Codec(kind)
        self._encode_lossless = self._codec.lossless.encode
        self._renaming = Renaming(kind.stored)

    def encode(self, value: Any, state: Any = None) -> bytes:
        """Encodes the result of a method of `state`, or without one, the row of a table."""
        kind = self._kind
        if kind.additions and RUNNING.drafts is not None:
            return self._convert(value, state)  # an added field may differ from what the record holds

        data = self._encode_lossless(value)
        if data is None:
            data = self._convert(value, state)
        elif kind.sets:
            data = self._canonical(self._codec.read(data))
        return data if kind.stored is kind.info else self._renaming.to_stored(data)

    def _convert(self, value: Any, state: Any) -> bytes:
        """Converts a value to the declared type, or raises."""
        size = size_of(value)
        check_room(size)
        is_checked = running_format() >= STRICT_CONVERSION_FORMAT
        if is_checked and not size:
            raise RecursionError(TOO_DEEP)
        data = self._convert_simple(value)
        if data is not None:
            return data

        if isinstance(value, TableBacked) and isinstance(value, Mapping):
            value = dict(value.items())
        if state is not None and not is_exact(state):
            return self._convert_in_format_1(value)

        if is_checked:
            value = self._prepared(value)
        try:
            return self._convert_with_times(value, state is None or state.__dict__[RESERVED_ATTRIBUTE]._strict)
        except msgspec.ValidationError:
            if is_checked and (problem := self._explain(value)):
                raise msgspec.ValidationError(problem) from None
            raise

    def _explain(self, value: Any) -> str:
        """Describes what the decoder's error would not. The choice does not depend on the order of a set."""
        return min([*self._foreign_defaults.problems(value), *unknown_members(self._kind.info, value)], default="")

    @cached_property
    def _foreign_defaults(self) -> ForeignDefaults:
        return ForeignDefaults(self._kind.info)

    def _prepared(self, value: Any) -> Any:
        value = without_frozendicts(value)
        return self._with_json(value) if self._kind.json else value

    @cached_property
    def _json(self) -> JsonValues:
        return JsonValues(self._kind.info)

    def _with_json(self, value: Any) -> Any:
        """Returns the value with valid `Json`, or raises."""
        return self._json.converted(value, dumps_models=False)

    def _time_form(self) -> TimeForm | None:
        if self._keeps_zones:
            return REPORTED_TIMES
        return PLAIN_OFFSETS if running_format() >= ZONED_CALL_FORMAT else None

    def _convert_with_times(self, value: Any, is_strict: bool) -> bytes:
        form = self._time_form() if self._kind.times else None
        if form is None:
            return self._convert_exactly(value, is_strict)

        found = list(contents(value, self._kind.models))  # one walk finds both zones and sets
        has_sets = any(kind in SETS for kind, _ in found)
        if not form.is_needed(found):
            return self._convert_exactly(value, is_strict, has_sets)

        if is_strict and form is not NAMED_ZONES:
            return self._convert_with_zones(value, has_sets, form)
        with suppress(*_CONVERSION_ERRORS):
            return self._convert_with_zones(value, has_sets, form)
        return self._convert_exactly(value, is_strict, has_sets)

    def _convert_with_zones(self, value: Any, has_sets: bool, form: TimeForm) -> bytes:
        if has_sets:
            self._reject_undeclared_sets(value)
        if RUNNING.asks:
            value = without_numpy_numbers(value)
        self._codec.round_trip(value, keep_ints=False)  # only this decoder checks constraints
        return self._encode_if_equal(value, self._zoned.decode, form)

    def encode_unconstrained(self, value: Any) -> bytes:
        """Like `encode`, for a value that breaks only a constraint."""
        if running_format() >= STRICT_CONVERSION_FORMAT:
            value = self._prepared(value)
        data = self._encode_if_equal(value, self._zoned.decode_unconstrained, self._time_form() or PLAIN_OFFSETS)
        return self._renaming.to_stored(data)

    def _encode_if_equal(self, value: Any, decode: Decode, form: TimeForm) -> bytes:
        exact = form if form is NAMED_ZONES else EXACT_TIMES
        decoded = decode(encode_times(value, self._kind, exact))
        if lost := loss(value, decoded, running_format()):
            raise TypeError(f"it contains {lost}")
        return encode_times(decoded, self._kind, form)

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
            lost = loss(value, decoded, running_format())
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


def encode_times(value: Any, kind: Kind, form: TimeForm) -> bytes:
    """Encodes a value without validating it."""
    return encode(ordered(value, digits=True, offsets=True, times=form.replace, models=kind.models))
