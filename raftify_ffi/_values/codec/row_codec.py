"""Encodes and decodes the rows of tables. They are encoded like results, except for their times and their `Json`."""

from collections.abc import Callable
from typing import Any

import msgspec

from ..._apply.faults import LocalFault
from ..._context.moment import RUNNING
from ..._formats import EXACT_TIME_FORMAT, ZONED_ROW_FORMAT
from ..types.additions import fill
from ..types.annotations import Kind
from .coders import decoder
from .renaming import Renaming
from .result_encoder import ResultEncoder
from .value_codec import Codec
from .zoned_decoder import ZonedDecoder
from .zones import EXACT_TIMES, NAMED_ZONES, MissingZone, TimeForm, decode_if_zoned


class RowEncoder(ResultEncoder):
    """A row whose times have only UTC offsets has the same bytes in every library format."""

    def _time_form(self) -> TimeForm | None:
        """Outside a node's command a row keeps only offsets, because an entry of an older format may read that row or
        copy it into the state.
        """
        if RUNNING.format >= EXACT_TIME_FORMAT:
            return EXACT_TIMES
        return NAMED_ZONES if RUNNING.format >= ZONED_ROW_FORMAT else None

    def _with_json(self, value: Any) -> Any:
        self._json.check(value)
        return value


def row_decoder(where: str, kind: Kind) -> Callable[[bytes], Any]:
    """Returns the decoder of a table's rows. `kind` hides the fields that older rows may lack."""
    return Renaming(kind.stored).reading(_declared_row_decoder(where, kind))


def _declared_row_decoder(where: str, kind: Kind) -> Callable[[bytes], Any]:
    codec = Codec(kind)
    read = codec.read_result
    if not kind.times:
        return read

    zoned = ZonedDecoder(kind)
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
    zoned = ZonedDecoder(kind)

    def decode(data: bytes) -> Any:
        try:
            return zoned.decode_unconstrained(data)
        except MissingZone as error:
            raise _unreadable(where, error) from None

    return Renaming(kind.stored).reading(decode)


def _decode_untyped(where: str, data: bytes) -> Any:
    """Returns None unless the row has a zone."""
    try:
        return decode_if_zoned(data)
    except MissingZone as error:
        raise _unreadable(where, error) from None


def _unreadable(where: str, error: MissingZone) -> LocalFault:
    """Other nodes can read this row, so the error must not become the outcome of a command."""
    return LocalFault(f"cannot read a row of {where}: {error}")
