"""Lets a caller and a node with different releases of a datastore call each other (S54, datastores).

A call or a result that has exactly the reader's types takes the ordinary decoder. Any other is converted first. If the
caller's note is not the node's own, `other_call.py` runs the call.
"""

import dataclasses
import enum
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property, partial
from typing import Any, Final

import msgspec
from msgspec import Raw, msgpack

from ..._classes.definition.methods import Command, Method
from ..._classes.definition.replicated import layout_of
from ..._classes.definition.signature import OtherCaller, Signature, other_release
from ..._classes.definition.zoned_calls import marked, unmarked
from ..._errors import OTHER_RELEASE, RaftError, Refused, ResultLost
from ..._model.call_format import NOTE_KEY, map_header
from ..._values.codec.row_codec import unconstrained_decoder
from ..._values.types.type_info import all_types, constraints
from ..rows.encoders import DatastoreResultEncoder
from .call_conversion import ArgumentConversion, KeptValues, Mismatch, ResultConversion
from .call_notes import CallerNote, note_of
from .call_shapes import RESULT_PLACE, shape_of, shape_of_arguments

_DECODING_ERRORS: Final = (ValueError, msgspec.MsgspecError)
_encode: Final = msgpack.Encoder().encode
_read_map: Final = msgpack.Decoder(dict[str, Raw]).decode
_read_note: Final = msgpack.Decoder(CallerNote).decode
_NO_NOTE: Final = _encode(CallerNote())


def across_releases(signature: Signature, method: Method[Any, Any, Any]) -> Signature:
    """Returns a signature that accepts the calls and results of other releases."""
    result = _Result(signature, method)
    arguments = NotedArguments(signature, result, method)
    return dataclasses.replace(
        signature,
        _arguments=arguments,
        result=result.read,
        _answer=result.writer(keeps_zones=False),
        _answer_with_zones=result.writer(keeps_zones=True) if signature.result_kind.times else None,
    )


class NotedArguments:
    """Wraps an `ArgumentCodec`. The caller's note is the first entry in the map of arguments."""

    def __init__(self, signature: Signature, result: _Result, method: Method[Any, Any, Any]) -> None:
        assert method.owner is not None
        self._where = signature.where
        self._retired: frozenset[str] = method.owner.__raftify_retired__
        self.result = result
        self._exact = signature._arguments
        self.keyword_only = self._exact.keyword_only
        self.is_ambiguous = True
        self._has_times = any(kind.times for kind in signature.kinds.values())

        self._shape = shape_of_arguments(signature)
        self._note = note_of(self._shape, result.shape, self._retired)
        self.note = _encode(self._note)
        self._sends_note = self._note != CallerNote()
        #: How the encoded arguments begin, without the note and with it.
        self._header = map_header(len(signature.parameters))
        self._noted_header = map_header(len(signature.parameters) + 1) + _encode(NOTE_KEY) + self.note
        #: Whether the decoder would replace a value that it does not know.
        self._hides_unknown_values = any(_has_fallback(cls) for one in self._shape.within() for cls in one.enums)

    def write(self, arguments: tuple[Any, ...], named: dict[str, Any]) -> bytes:
        data = self._exact.write(arguments, named)
        if not self._sends_note:
            return data
        if self._has_times and (zoned := unmarked(data)) is not None:
            return marked(self._noted_header + zoned[len(self._header) :])
        return self._noted_header + data[len(self._header) :]

    def peek(self, data: Raw) -> tuple[Any, ...]:
        return self._exact.peek(Raw(self._without_own_note(data) or memoryview(data)))

    def read(self, data: bytes | memoryview | Raw, state: object, may_have_zones: bool = False) -> tuple[Any, ...]:
        """Raises `OtherCaller` if the caller's release may have other fields or arguments."""
        own = self._without_own_note(data) if self._sends_note else data
        if own is not None and not self._hides_unknown_values:
            try:
                return self._exact.read(own, state, may_have_zones)
            except _DECODING_ERRORS:
                pass  # also for the note of another release

        given = _read_map(data)
        if bytes(given.pop(NOTE_KEY, _NO_NOTE)) != self.note:
            raise OtherCaller
        return self.read_converted(self.convert(given, self.conversion(self._note)), state)

    def _without_own_note(self, data: bytes | memoryview | Raw) -> bytes | None:
        data = bytes(data)  # for a small call, copies are faster than views
        return self._header + data[len(self._noted_header) :] if data.startswith(self._noted_header) else None

    # ---- the steps for another release's call ------------------------------------------------------------------------

    def split(self, data: bytes | memoryview | Raw) -> tuple[CallerNote, dict[str, Raw]]:
        """Returns the caller's note and the arguments. Raises `Refused` if their bytes mean something else here."""
        given = _read_map(data)
        note = _read_note(given.pop(NOTE_KEY, _NO_NOTE))
        for conflict in note.conflicts(self._note):
            raise other_release(self._where, conflict)
        return note, given

    def read_unconverted(self, given: dict[str, Raw], note: CallerNote, state: object) -> tuple[Any, ...] | None:
        """Returns None unless the arguments have exactly this release's types."""
        records = [record for record in self._shape.all_records if record.place in note.fields]
        has_other_fields = any(set(note.fields[record.place]) != record.fields.keys() for record in records)
        if not (has_other_fields or self._hides_unknown_values):
            with suppress(*_DECODING_ERRORS):
                return self.read_converted(_encode(given), state)
        return None

    def conversion(self, note: CallerNote, kept: KeptValues = frozendict()) -> ArgumentConversion:
        return ArgumentConversion(note, self._retired, kept)

    def convert(self, given: dict[str, Raw], conversion: ArgumentConversion, decoded: tuple[Any, ...] = ()) -> bytes:
        """With the `decoded` arguments, the conversion also finds the objects of its partial records."""
        (parameters,) = self._shape.records
        values = dict(zip((one.attribute for one in parameters.fields.values()), decoded))
        try:
            return _encode(conversion.convert_fields(dict(given), parameters, values))
        except Mismatch as mismatch:
            raise other_release(self._where, str(mismatch)) from None

    def read_converted(self, data: bytes, state: object) -> tuple[Any, ...]:
        return self._exact.read(data, state, True)  # the node's own defaults may have zones


def _has_fallback(cls: type[enum.Enum]) -> bool:
    return any("_missing_" in vars(base) for base in cls.__mro__ if base.__module__ != "enum")


def _write_unconstrained(encoder: DatastoreResultEncoder, value: Any, state: object) -> bytes:
    try:
        return encoder.encode(value, state)
    except msgspec.ValidationError:
        with suppress(TypeError, *_DECODING_ERRORS):
            return encoder.encode_unconstrained(value)
        raise


class _Result:
    """Checks no constraints, because a result may have rows that were stored under other ones."""

    def __init__(self, signature: Signature, method: Method[Any, Any, Any]) -> None:
        self._signature, self._method = signature, method
        self._read_exact = signature.result
        self.shape = shape_of(RESULT_PLACE, signature.result_kind.info)

        fields = [one for shape in self.shape.within() for record in shape.records for one in record.fields.values()]
        #: Whether the decoder would fill in a missing field, even from a factory.
        self._hides_missing_fields = any(one.make_default is not None for one in fields)
        self._has_constraints = any(map(constraints, all_types(signature.result_kind.info)))

    def writer(self, *, keeps_zones: bool) -> Callable[..., bytes]:
        encoder = DatastoreResultEncoder(self._signature.result_kind, keeps_zones=keeps_zones)
        return partial(_write_unconstrained, encoder) if self._has_constraints else encoder.encode

    def read(self, data: bytes) -> Any:
        if not self._hides_missing_fields or self._signature.is_complete_result(data):
            try:
                return self._read_exact(data)
            except msgspec.ValidationError:
                pass

        try:
            return self._read_converted(data)
        except Mismatch as mismatch:
            raise self._unreadable(str(mismatch)) from None
        except msgspec.ValidationError as error:
            raise self._unreadable(f"cannot decode the result ({error})") from None

    def _read_converted(self, data: bytes) -> Any:
        converted = ResultConversion(self.stored_classes).convert(Raw(data), self.shape)
        try:
            return self._read_exact(converted)
        except msgspec.ValidationError:
            if not self._has_constraints:
                raise
            return self._read_unconstrained(converted)

    def _unreadable(self, problem: str) -> RaftError:
        where, reason = self._signature.where, f"the caller's release {problem}"
        advice = "the caller and the nodes run the same release"
        if isinstance(self._method, Command):
            return ResultLost(f"{where} was applied, but {reason}; do not repeat it, and read the data once {advice}")
        text = f"the result of {where} cannot be read, because {reason}; retry once {advice}"
        return Refused(text, code=OTHER_RELEASE).of_the_library()

    @cached_property
    def _read_unconstrained(self) -> Callable[[Any], Any]:
        return unconstrained_decoder(self._signature.where, self._signature.result_kind)

    @cached_property
    def stored_classes(self) -> set[type[Any]]:
        assert self._method.owner is not None
        return {cls for kind in layout_of(self._method.owner).fields.values() for _, cls in kind.classes}
