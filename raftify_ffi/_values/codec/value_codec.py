"""Encodes and decodes the values of one type.

msgspec encodes a value by its actual type, not by its annotation. A value that is not known to be
lossless (`lossless.py`) is therefore decoded again with its annotation before it is accepted.
"""

import copy
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from functools import lru_cache, partial
from typing import Any

import msgspec

from ..._context.moment import RESERVED_ATTRIBUTE, RUNNING
from ..._formats import EXACT_VALUE_FORMAT
from ..._util.canonical import encode, ordered
from ..._util.stored_objects import Objects
from ..types.added_values import find_value
from ..types.additions import fill, strip, unknown_items_in
from ..types.annotations import Kind
from ..types.defaults import constant_default, encode_default
from ..types.type_info import annotation_of, type_info
from .coders import Decode, Encode, decoder, safe_encoder
from .complete import CompletenessCheck
from .exact_decoding import StoredDecoder
from .lossless import LosslessEncoder
from .model_marks import may_have_marks
from .validation import contents
from .zones import ALL_ZONES, decode_with_zones, with_zone


class Codec:
    """Encodes and decodes the values of one type."""

    __slots__ = (
        "_encode",
        "_kind",
        "_lenient",
        "_marked",
        "_stored",
        "_strict",
        "is_complete",
        "lossless",
        "read",
        "read_result",
    )

    #: Decodes input: values are converted to their declared types, and `__post_init__` may change them.
    read: Callable[[Any], Any]
    #: Like `read`, but `__post_init__` cannot change a field.
    read_result: Callable[[Any], Any]

    def __new__(cls, kind: Kind) -> Codec:
        return object.__new__(_OlderCodec if kind.hidden else cls)

    def __init__(self, kind: Kind) -> None:
        self._kind = kind
        self._strict = decoder(kind.annotation, kind.info)
        self._lenient = decoder(kind.annotation, kind.info, strict=False)
        self._encode = safe_encoder(models=kind.models)
        self._stored: dict[bool, StoredDecoder] = {}
        self._marked: StoredDecoder | None = None
        self.lossless = LosslessEncoder(kind.annotation, kind.info, [kind])
        self.is_complete = CompletenessCheck(kind.info).is_complete

        self.read = self._read_ints if kind.ints else self._strict
        self.read_result = self._read_stored if kind.hooks else self.read
        if kind.named_tuples:
            self.read_result = partial(self._read_known_fields, self.read_result)

    def _read_known_fields(self, read: Callable[[Any], Any], data: Any) -> Any:
        """Decodes a result in which a later class version may have added fields to a NamedTuple."""
        try:
            return read(data)
        except msgspec.ValidationError:
            return read(strip(data, unknown_items_in(self._kind.info)))

    def _read_ints(self, data: Any) -> Any:
        try:
            return self._strict(data)
        except msgspec.ValidationError:
            return self._lenient(data)  # an int beyond 64 bits is encoded as a string of digits

    def restore(self, data: Any) -> Any:
        """Decodes a piece of a snapshot to exactly the value that was encoded."""
        if self._kind.models and may_have_marks(data):
            return self._restore_marked(data)
        try:
            decoded = self.read(data)
        except msgspec.ValidationError:
            if not (self._kind.times and ALL_ZONES.is_needed(contents(plain := decode_with_zones(data)))):
                raise
            return self._stored_decoder(keep_ints=True).convert(plain)
        return self._as_stored(data, decoded, keep_ints=True)

    def _restore_marked(self, data: Any) -> Any:
        if self._marked is None:
            annotation = self._kind.annotation
            self._marked = StoredDecoder(annotation, self.encode, keep_ints=True, restore_default=_restore_default)
        try:
            return self._marked.decode(data)
        except msgspec.ValidationError:
            return self._marked.convert(decode_with_zones(data))

    def _read_stored(self, data: Any) -> Any:
        return self._as_stored(data, self.read(data), keep_ints=False)

    def _as_stored(self, data: Any, decoded: Any, keep_ints: bool) -> Any:
        """Returns `decoded`, or decodes `data` again if the ordinary decoder has changed a value."""
        kind = self._kind
        if not (kind.hooks or (keep_ints and kind.nans)):
            return decoded

        # `__post_init__` may have stored something that cannot be encoded.
        with suppress(TypeError):
            is_unchanged = self.encode(decoded) == bytes(data) if kind.hooks else self._has_kept_ints(data, decoded)
            if is_unchanged:
                return decoded
        return self._stored_decoder(keep_ints).decode(data)

    def _has_kept_ints(self, data: Any, decoded: Any) -> bool:
        """Whether decoding has certainly converted no int to a `float` or `Decimal`."""
        with suppress(OverflowError):
            if not self._kind.unassigned and self._encode(decoded) == bytes(data):
                return True
        # Sets, UTC offsets and large ints also change that encoding.
        if self.is_complete(data) and not self._needs_lenient_decoder(data):
            return True
        return self.encode(decoded) == bytes(data)

    def _needs_lenient_decoder(self, data: Any) -> bool:
        """That decoder reads large ints, but it also converts other strings, such as decimals."""
        try:
            self._strict(data)
        except msgspec.ValidationError:
            return True
        return False

    def _stored_decoder(self, keep_ints: bool) -> StoredDecoder:
        if keep_ints not in self._stored:
            self._stored[keep_ints] = StoredDecoder(self._kind.annotation, self.encode, keep_ints)
        return self._stored[keep_ints]

    def encode(self, value: Any, encoder: Encode | None = None) -> bytes:
        """Encodes a value without validating it. Large ints, UTC offsets and defaults are preserved."""
        encoder = encoder or self._encode
        if not (self._kind.unassigned or self._has_offsets(value)):
            with suppress(OverflowError):
                return encoder(value)
        return encoder(ordered(value, digits=True, offsets=True, models=self._kind.models))

    def _has_offsets(self, value: Any) -> bool:
        return self._kind.dates and not self.lossless.accepts(value) and has_offsets(value)

    def encode_lossless(self, value: Any) -> bytes | None:
        """Like `encode`, but returns None unless `restore` would return an identical value. It still
        decodes the result, because a snapshot may become the only copy.
        """
        data = self.lossless.encode(value)
        if data is None:
            return None
        if not self._kind.hooks:  # otherwise the encoder has decoded it
            self._strict(data)
        return strip(data, self._kind.hidden)

    def reject_hidden_values(self, data: bytes) -> None:
        """Raises `ValueError` if the data has a value that this class version lacks, and its older code cannot read."""
        if found := find_value(data, self._kind.hidden_values):
            value, _ = found
            raise ValueError(f"{value.name} was stored before version {value.version} was activated")

    def encode_zones(self, value: Any) -> bytes | None:
        """Like `encode`, but also preserves time zones, which only `restore` can decode. None if there are none."""
        if not self._kind.times or self.lossless.accepts(value) or not ALL_ZONES.is_needed(contents(value)):
            return None
        zoned = ordered(value, digits=True, offsets=True, times=with_zone, models=self._kind.models)
        return strip(encode(zoned), self._kind.hidden)

    def round_trip(self, value: Any, keep_ints: bool, encoder: Encode | None = None) -> tuple[bytes, Any]:
        """Returns the encoded value, and what `restore` (with `keep_ints`) or `read_result` makes of it.
        Raises if the value is not of this type."""
        data = self.encode(value, encoder)
        try:
            decoded = self._strict(data)
        except msgspec.ValidationError:
            if not has_large_ints(value):
                raise
            decoded = self.read(data)
        return data, self._as_stored(data, decoded, keep_ints)

    def round_trip_in_format_1(self, value: Any) -> tuple[bytes, Any]:
        """Like `round_trip`, for results in library format 1. That format loses UTC offsets and reapplies `__post_init__`."""
        try:
            data = self._encode(value)
        except OverflowError:
            data = self._encode(ordered(value, digits=True, models=self._kind.models))
            back = self.read(data)
            if back != value or types_in(back) != types_in(value):
                raise
            return data, back
        return data, self._strict(data)


class _OlderCodec(Codec):
    """The codec of a class version that lacks some fields of records. They are not encoded, and decode as defaults."""

    def __init__(self, kind: Kind) -> None:
        super().__init__(kind)
        self._newest = newest = Codec(kind._replace(hidden=()))
        self._defaults = defaults = [one.default for one in kind.hidden]
        self.read = lambda data: newest.read(fill(data, defaults))
        self.read_result = self._read_result

    def _read_result(self, data: Any) -> Any:
        if not self.is_complete(data):
            data = fill(data, self._defaults)
        return self._newest.read_result(data)

    def restore(self, data: Any) -> Any:
        return self._newest.restore(fill(data, self._defaults))

    def encode(self, value: Any, encoder: Encode | None = None) -> bytes:
        return strip(self._newest.encode(value, encoder), self._kind.hidden)

    def round_trip(self, value: Any, keep_ints: bool, encoder: Encode | None = None) -> tuple[bytes, Any]:
        data, decoded = self._newest.round_trip(value, keep_ints, encoder)
        return strip(data, self._kind.hidden), decoded


def _restore_default(cls: Any, name: str, data: bytes) -> Any:
    """Returns the value of a model's field that held its default, which a later release may have changed."""
    field, encoded = _default_of(cls, name)
    default = constant_default(field.default, field.default_factory)
    if data != encoded:
        with suppress(msgspec.ValidationError):
            return _decoder_of_field(cls, name)(data)
    return msgspec.msgpack.decode(data) if encoded is None else copy.deepcopy(default)


@lru_cache(maxsize=1024)
def _default_of(cls: Any, name: str) -> tuple[Any, bytes | None]:
    """Returns a model's field, and its encoded default if that is constant."""
    model: Any = type_info(cls)
    field = next(one for one in model.fields if one.name == name)
    return field, encode_default(constant_default(field.default, field.default_factory))


@lru_cache(maxsize=1024)
def _decoder_of_field(cls: Any, name: str) -> Decode:
    field, _ = _default_of(cls, name)
    return decoder(annotation_of(field.type), field.type)


def types_in(value: Any, enters_models: Objects = True) -> set[type]:
    """Returns the types of the value and of everything in it."""
    return {kind for kind, _ in contents(value, enters_models)}


def has_offsets(value: Any) -> bool:
    """Whether the value contains a datetime that a MessagePack timestamp would convert to UTC."""
    return any(kind is datetime and any(map(datetime.utcoffset, found)) for kind, found in contents(value))


def has_large_ints(value: Any) -> bool:
    return any(kind is int and not -(1 << 63) <= min(found) <= max(found) < 1 << 64 for kind, found in contents(value))


def is_exact(state: Any) -> bool:
    """Whether the running method gets and returns values unchanged. Commands in library format 1 do not,
    because they must replay to their original results."""
    return bool(state.__dict__[RESERVED_ATTRIBUTE]._format >= EXACT_VALUE_FORMAT or RUNNING.asks)
