"""Decodes the values that have the extension of `zones.py`. No typed decoder of msgspec accepts that."""

from collections.abc import Callable
from functools import cached_property
from typing import Any

import msgspec

from ..types.additions import strip, unknown_items_in
from ..types.annotations import Kind
from .coders import Decode, converter
from .exact_decoding import StoredDecoder
from .renaming import Renaming
from .value_codec import Codec
from .zones import decode_if_zoned, decode_with_zones, encode_with_offsets


class ZonedDecoder:
    """Converts a valid value that has been decoded without its type, as `Codec.read_result` would have."""

    def __init__(self, kind: Kind) -> None:
        self._kind = kind

    def decode(self, data: Any) -> Any:
        return self.convert(decode_with_zones(data))

    def convert(self, plain: Any) -> Any:
        if self._kind.hooks:
            return self._stored.convert(plain)
        try:
            return self._convert_strictly(plain)
        except msgspec.ValidationError:
            return self._stored.convert(plain)  # an int beyond 64 bits is stored as text

    def decode_unconstrained(self, data: Any) -> Any:
        """Decodes a value with or without zones, and checks no constraints."""
        plain = decode_if_zoned(data) if self._kind.times else None
        return self._stored.decode(data) if plain is None else self._stored.convert(plain)

    @cached_property
    def _convert_strictly(self) -> Decode:
        return converter(self._kind.annotation, self._kind.info)

    @cached_property
    def _stored(self) -> StoredDecoder:
        encode_field = Codec(self._kind._replace(hidden=())).encode
        return StoredDecoder(self._kind.annotation, encode_field, keep_ints=False, fills_structs=True)


def result_decoder(kind: Kind, codec: Codec) -> Callable[[Any], Any]:
    """Returns `codec.read_result`, extended by time zones and stored names if the type has them."""
    read, renaming = codec.read_result, Renaming(kind.stored)
    if not kind.times:
        return renaming.reading(read)
    zoned = ZonedDecoder(kind)

    def decode(data: Any) -> Any:
        try:
            return read(data)
        except msgspec.ValidationError:
            plain = decode_if_zoned(strip(data, unknown_items_in(kind.info)) if kind.named_tuples else data)
            if plain is None:
                raise
        read(encode_with_offsets(plain))  # the node may have another type
        return zoned.convert(plain)

    return renaming.reading(decode)
