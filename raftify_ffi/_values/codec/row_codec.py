"""Encodes and decodes the rows of tables. They are encoded like results, except that they may keep named time zones."""

from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from typing import Any

import msgspec

from ..._apply.faults import LocalFault
from ..._context.moment import RUNNING
from ..._formats import ZONED_ROW_FORMAT
from ..._util.canonical import SETS, encode, ordered
from ..types.additions import fill
from ..types.annotations import Kind
from .coders import Decode, converter, decoder
from .compare import loss
from .exact_decoding import StoredDecoder
from .result_encoder import ResultEncoder
from .validation import contents
from .value_codec import Codec
from .zones import MissingZone, decode_if_zoned, decode_with_zones, has_named_zones, with_named_zone


def keeps_zones() -> bool:
    """Whether a row that this thread stores now keeps its named zones.

    Outside a node's command it does not, because an entry of an older format may read that row or copy it into the state.
    """
    return RUNNING.format >= ZONED_ROW_FORMAT


class RowEncoder(ResultEncoder):
    """A row without a named zone has the same bytes in every library format."""

    def __init__(self, kind: Kind) -> None:
        super().__init__(kind)
        self._zoned = _ZonedDecoder(kind)

    def _convert_exactly(self, value: Any, is_strict: bool, may_have_sets: bool = True) -> bytes:
        if not (self._kind.times and keeps_zones()):
            return super()._convert_exactly(value, is_strict, may_have_sets)

        found = list(contents(value, self._kind.models))  # one walk finds both zones and sets
        has_sets = any(kind in SETS for kind, _ in found)
        if has_named_zones(found):
            # The ordinary encoding reports an invalid value.
            with suppress(TypeError, ValueError, msgspec.MsgspecError):
                return self._convert_with_zones(value, has_sets)
        return super()._convert_exactly(value, is_strict, has_sets)

    def _convert_with_zones(self, value: Any, has_sets: bool) -> bytes:
        if has_sets:
            self._reject_undeclared_sets(value)
        self._codec.round_trip(value, keep_ints=False)  # only this decoder checks constraints

        decoded = self._zoned.convert(decode_with_zones(encode_with_zones(value, self._kind)))
        if lost := loss(value, decoded):
            raise TypeError(f"it contains {lost}")
        return encode_with_zones(decoded, self._kind)


def encode_with_zones(value: Any, kind: Kind) -> bytes:
    """Encodes a row without validating it."""
    return encode(ordered(value, digits=True, offsets=True, times=with_named_zone, models=kind.models))


class _ZonedDecoder:
    """Converts a row that has been decoded without its type, as `Codec.read_result` would have."""

    def __init__(self, kind: Kind) -> None:
        self._kind = kind

    def convert(self, plain: Any) -> Any:
        if self._kind.hooks:
            return self.stored.convert(plain)
        try:
            return self._convert_strictly(plain)
        except msgspec.ValidationError:
            return self.stored.convert(plain)  # an int beyond 64 bits is stored as text

    @cached_property
    def _convert_strictly(self) -> Decode:
        return converter(self._kind.annotation, self._kind.info)

    @cached_property
    def stored(self) -> StoredDecoder:
        encode_field = Codec(self._kind._replace(hidden=())).encode
        return StoredDecoder(self._kind.annotation, encode_field, keep_ints=False, fills_structs=True)


def row_decoder(where: str, kind: Kind) -> Callable[[bytes], Any]:
    """Returns the decoder of a table's rows. `kind` hides the fields that older rows may lack."""
    codec = Codec(kind)
    read = codec.read_result
    if not kind.times:
        return read

    zoned = _ZonedDecoder(kind)
    defaults = [one.default for one in kind.hidden]
    # A zone fails every typed decoder, so postpone what `read` would try for large ints and longer named tuples.
    needs_only_types = not (kind.hooks or kind.hidden)
    read_first = decoder(kind.annotation, kind.info) if needs_only_types else read

    def decode(data: bytes) -> Any:
        try:
            return read_first(data)
        except msgspec.ValidationError:
            may_lack_fields = defaults and not codec.is_complete(data)
            plain = _decode_untyped(where, fill(data, defaults) if may_lack_fields else data)
        return read(data) if plain is None else zoned.convert(plain)

    return decode


def unconstrained_decoder(where: str, kind: Kind) -> Callable[[bytes], Any]:
    """Returns a slower decoder for complete rows, which checks no constraints."""
    zoned = _ZonedDecoder(kind)

    def decode(data: bytes) -> Any:
        plain = _decode_untyped(where, data) if kind.times else None
        return zoned.stored.decode(data) if plain is None else zoned.stored.convert(plain)

    return decode


def _decode_untyped(where: str, data: bytes) -> Any:
    """Returns None unless the row has a zone."""
    try:
        return decode_if_zoned(data)
    except MissingZone as error:
        # Other nodes can read this row, so the error must not become the outcome of a command.
        raise LocalFault(f"cannot read a row of {where}: {error}") from None
