"""Encodes and decodes the arguments of a command or query, as declared. Every argument is always sent, by name."""

import inspect
from collections.abc import Callable, Mapping
from functools import cache, cached_property, partial
from typing import Any, Final, Protocol, Union

import msgspec
from msgspec import inspect as seen
from msgspec import msgpack

from ..._context.moment import RESERVED_ATTRIBUTE, RUNNING, replays_format_before
from ..._formats import (
    MIXED_SLOTS_FORMAT,
    NEWEST_FORMAT,
    STRICT_CONVERSION_FORMAT,
    ZONED_CALL_FORMAT,
)
from ..._util.canonical import encode, ordered
from ..._util.large_values import SMALL_SIZE, TEXT_TYPES, TOO_DEEP, check_room, size_of
from ..._util.stored_objects import combined
from ..._util.wrapped_values import wrapper_name
from ..._values.codec.coders import converter, decoder, encoder, safe_encoder
from ..._values.codec.compare import identical, loss
from ..._values.codec.complete import CompletenessCheck
from ..._values.codec.foreign_defaults import with_foreign_defaults
from ..._values.codec.json_values import JsonValues
from ..._values.codec.lossless import LosslessEncoder
from ..._values.codec.rebuilding import without_frozendicts, without_numpy_numbers
from ..._values.codec.unknown_members import unknown_members
from ..._values.codec.validation import check_shape, compare_shapes, contents, keeps_shape
from ..._values.codec.value_codec import has_offsets, is_exact
from ..._values.codec.zones import EXACT_TIMES, encode_with_offsets
from ..._values.types.annotations import Kind, analyze_type
from ..._values.types.json_type import check_argument_depth
from .zoned_calls import decode_zoned_arguments, marked

#: The most keys, members or jobs in one call to the kit. All other commands wait while it runs, and a larger one would
#: take long enough for the leader to count as hung.
MAX_COMMAND_ITEMS: Final = 250_000

_values_of: Final = msgspec.structs.astuple
_Parameter: Final = inspect.Parameter
_HOOK_ADVICE: Final = "; __post_init__ runs again on each node and must leave the fields unchanged"


class Arguments(Protocol):
    """An `ArgumentCodec`, or a wrapper around one."""

    keyword_only: tuple[str, ...]
    is_ambiguous: bool
    #: What each call says about the caller's release, in encoded form. Only a datastore's calls have that.
    note: bytes

    def write(self, arguments: tuple[Any, ...], named: dict[str, Any]) -> bytes: ...

    def peek(self, data: msgspec.Raw) -> tuple[Any, ...]: ...

    def read(
        self, data: bytes | memoryview | msgspec.Raw, state: object, may_have_zones: bool = False
    ) -> tuple[Any, ...]: ...


class ArgumentCodec:
    """The codec of one method's arguments. All class versions share it, and convert the bytes (`_values/types/additions.py`)."""

    note = b""

    def __init__(self, signature: inspect.Signature, kinds: Mapping[str, Kind]) -> None:
        _, *parameters = signature.parameters.values()
        self._signature = signature
        self._kinds = kinds
        self.keyword_only = tuple(one.name for one in parameters if one.kind is _Parameter.KEYWORD_ONLY)

        self._all_scalars = all(kind.scalar for kind in kinds.values())
        self._has_dates = any(kind.dates for kind in kinds.values())
        self._has_times = any(kind.times for kind in kinds.values())
        self._has_models = combined(kind.models for kind in kinds.values())
        self._encode = safe_encoder(models=self._has_models, numpy=True)
        #: Also for decoded arguments, because the leader has made sure that the nodes can afford those.
        self._encode_small = encoder(models=self._has_models, numpy=True)
        self._has_unassigned = any(kind.unassigned for kind in kinds.values())
        #: Whether the codec may accept arguments that Python would encode differently.
        self.is_ambiguous = self._has_dates or any(kind.records for kind in kinds.values())
        #: Whether arguments are known to be valid if they encode to the bytes that were sent. A
        #: dataclass that lacks a field does that too. For models, the other checks are cheaper.
        self._equal_bytes_suffice = not any(kind.dataclasses or kind.dates or kind.models for kind in kinds.values())

        declared = [(name, kind.annotation) for name, kind in kinds.items()]
        received = msgspec.defstruct("Arguments", declared, forbid_unknown_fields=True)
        self._received = _info_of(received, kinds)
        self._decode = _decoder_of(received, kinds, is_call=True)
        #: A caller may pass a dict, or another version's class, for a model.
        self._decode_own = _decoder_of(received, kinds, is_call=False) if self._has_models else self._decode

        #: Whether msgspec's constructor would accept arguments that Python rejects.
        self._needs_binding = any(one.kind is not _Parameter.POSITIONAL_OR_KEYWORD for one in parameters)
        sent = {name: _or_int(kind.exact) if float in kind.exact else kind for name, kind in kinds.items()}
        if self._needs_binding:
            fields = [(name, kind.annotation) for name, kind in sent.items()]
        else:
            fields = [_with_default(one, sent[one.name].annotation) for one in parameters]
        self._call = msgspec.defstruct("Call", fields)

        self._info = _info_of(self._call, sent)
        self._lossless = LosslessEncoder(self._call, self._info, sent.values())
        self._is_complete = CompletenessCheck(self._info).is_complete

    # ---- on the caller -----------------------------------------------------------------------------------------------

    def write(self, arguments: tuple[Any, ...], named: dict[str, Any]) -> bytes:
        """Encodes the arguments of a call. Raises if they do not match the parameters."""
        if self._needs_binding:
            bound = self._signature.bind(None, *arguments, **named)
            bound.apply_defaults()
            call = self._call(*list(bound.arguments.values())[1:])
        else:
            call = self._call(*arguments, **named)

        if not self._all_scalars:
            return self._lossless.encode(call) or self._convert(call)
        for value in _values_of(call):
            if type(value) in TEXT_TYPES and len(value) > SMALL_SIZE:
                return self._convert(call)
        data = self._encode_small(call)
        self._decode(data)
        return data

    def _convert(self, call: Any) -> bytes:
        """Converts the arguments to their declared types. Raises if one of them would lose data."""
        size = size_of(call)
        check_room(size)
        if replays_format_before(STRICT_CONVERSION_FORMAT):
            return self._encode_converted(call)

        if not size:
            raise ValueError(f"an argument is invalid, because {TOO_DEEP}")
        call = without_frozendicts(call)
        for name, json in self._json.items():
            json.check(getattr(call, name), name)
        try:
            return self._encode_converted(call)
        except msgspec.ValidationError:
            for name, kind in self._kinds.items():
                for problem in unknown_members(kind.info, getattr(call, name), name):
                    raise msgspec.ValidationError(problem) from None
            raise

    def _encode_converted(self, call: Any) -> bytes:
        may_have_zones = self._has_times and not replays_format_before(ZONED_CALL_FORMAT)
        if may_have_zones and EXACT_TIMES.is_needed(contents(call)):
            return self._convert_with_zones(without_numpy_numbers(call))

        # `ordered` also writes the defaults that a dataclass does not hold itself. The nodes require them.
        data = (
            self._encode(ordered(call, offsets=True, models=self._has_models))
            if self._has_unassigned
            else self._encode_with_offsets(call)
        )
        read = self._decode_own(data)

        if all(map(_is_sent_as_is, self._kinds.values(), _values_of(call), _values_of(read))):
            return data

        self._reject_loss(call, read)
        return self._encode(ordered(read, offsets=True, models=self._has_models)) if self.is_ambiguous else data

    def _convert_with_zones(self, call: Any) -> bytes:
        plain = decode_zoned_arguments(self._encode_with_zones(call))
        if plain is None:
            raise TypeError("a dict with records in its keys cannot be sent together with a time zone; use a list")
        self._decode_own(encode_with_offsets(plain))
        read = self._from_plain(plain)
        self._reject_loss(call, read)
        return marked(self._encode_with_zones(read))

    def _reject_loss(self, call: Any, read: Any) -> None:
        for (name, kind), value, decoded in zip(self._kinds.items(), _values_of(call), _values_of(read)):
            if lost := loss(value, decoded, RUNNING.format or NEWEST_FORMAT):
                raise TypeError(f"{name} contains {lost}{_HOOK_ADVICE if kind.hooks else ''}")

    @cached_property
    def _json(self) -> dict[str, JsonValues]:
        return {name: JsonValues(kind.info) for name, kind in self._kinds.items() if kind.json}

    @cached_property
    def _from_plain(self) -> Callable[[Any], Any]:
        return with_foreign_defaults(self._received, partial(converter, self._received.cls))

    def _encode_with_zones(self, call: Any) -> bytes:
        return encode(ordered(call, offsets=True, times=EXACT_TIMES.replace, models=self._has_models))

    def _encode_with_offsets(self, call: Any) -> bytes:
        return self._encode(
            ordered(call, offsets=True, models=self._has_models) if self._has_dates and has_offsets(call) else call
        )

    # ---- on the nodes ------------------------------------------------------------------------------------------------

    def peek(self, data: msgspec.Raw) -> tuple[Any, ...]:
        """Decodes the arguments without the checks of `read`, for an estimate."""
        return _values_of(self._decode(data))

    def read(
        self, data: bytes | memoryview | msgspec.Raw, state: object, may_have_zones: bool = False
    ) -> tuple[Any, ...]:
        """Decodes the arguments for a method of `state`, and checks them, because the caller is not trusted."""
        if may_have_zones and self._has_times:
            return self._read_with_zones(data, state)

        read = self._decode(data)
        if not self.is_ambiguous or (self._equal_bytes_suffice and bytes(data) == self._encode_small(read)):
            return _values_of(read)
        if not is_exact(state):
            return _values_of(self._checked_in_format_1(data, read))

        values = _values_of(read)
        if self._keeps_shape and self._is_complete(data):
            return values
        if self._lossless.accepts(self._call(*values)):
            compare_shapes(data, self._encode_small(read))
        else:
            check_shape(data, read, self._encode_with_offsets(read), _accepts_slots(state))
        return values

    def _read_with_zones(self, data: bytes | memoryview | msgspec.Raw, state: object) -> tuple[Any, ...]:
        try:
            return self.read(data, state)
        except msgspec.DecodeError:
            if (plain := decode_zoned_arguments(data)) is None:
                raise
        self.read(encode_with_offsets(plain), state)
        return _values_of(self._from_plain(plain))

    @cached_property
    def _keeps_shape(self) -> bool:
        return keeps_shape(self._info)

    def _checked_in_format_1(self, data: bytes | memoryview | msgspec.Raw, read: Any) -> Any:
        again = self._encode_small(read)
        check_shape(data, read, again)
        return self._decode(again)  # converts times to UTC, and reapplies `__post_init__`


def _is_sent_as_is(kind: Kind, value: Any, decoded: Any) -> bool:
    """The nodes convert a scalar. The encoder may have unwrapped a secret, which must not become a plain string."""
    return (kind.scalar and wrapper_name(type(value)) is None) or identical(value, decoded)


def _accepts_slots(state: Any) -> bool:
    """Whether a dataclass may mix slots and a `__dict__`. Older entries must replay as refused."""
    return bool(state.__dict__[RESERVED_ATTRIBUTE]._format >= MIXED_SLOTS_FORMAT or RUNNING.asks)


def _info_of(cls: type[Any], kinds: Mapping[str, Kind]) -> seen.StructType:
    fields = tuple(seen.Field(name, name, kind.info) for name, kind in kinds.items())
    return seen.StructType(cls, fields, forbid_unknown_fields=cls.__struct_config__.forbid_unknown_fields)


def _decoder_of(cls: type[Any], kinds: Mapping[str, Kind], is_call: bool) -> Callable[[Any], Any]:
    decode = with_foreign_defaults(_info_of(cls, kinds), partial(decoder, cls, is_call=is_call))
    return partial(_decode_with_json, decode) if any(kind.json for kind in kinds.values()) else decode


@cache
def _or_int(scalars: frozenset[type]) -> Kind:
    """An int for a `float` parameter is sent as it is, and the nodes convert it."""
    return analyze_type(Union[tuple(scalars | {int})])  # noqa: UP007  (the members are only known at run time)


def _decode_with_json(decode: Callable[[Any], Any], data: Any) -> Any:
    check_argument_depth(msgpack.decode(data, type=dict))
    return decode(data)


def _with_default(parameter: inspect.Parameter, annotation: Any) -> Any:
    if parameter.default is _Parameter.empty:
        return parameter.name, annotation
    default = parameter.default
    return parameter.name, annotation, msgspec.field(default_factory=lambda: default)
