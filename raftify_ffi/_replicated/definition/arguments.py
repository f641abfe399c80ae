"""Encodes and decodes the arguments of a command or query, as declared. Every argument is always sent, by name."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from functools import cache, cached_property, partial
from typing import Any, Final, Union

import msgspec
from msgspec import inspect as seen
from msgspec import msgpack

from ..._util.canonical import ordered
from ..._util.numpy_numbers import encode_numpy
from ..codec.annotations import Kind, analyze_type
from ..codec.compare import identical, loss
from ..codec.complete import CompletenessCheck
from ..codec.json_type import check_argument_depth
from ..codec.lossless import LosslessEncoder
from ..codec.validation import check_shape, compare_shapes, keeps_shape
from ..codec.values import has_offsets, is_exact

#: The most keys, members or jobs in one call to the kit. All other commands wait while it runs, and a larger one would
#: take long enough for the leader to count as hung.
MAX_COMMAND_ITEMS: Final = 250_000

_encode: Final = msgpack.Encoder(enc_hook=encode_numpy).encode
_values_of: Final = msgspec.structs.astuple
_Parameter: Final = inspect.Parameter
_HOOK_ADVICE: Final = "; __post_init__ runs again on each node and must leave the fields unchanged"


class ArgumentCodec:
    """The codec of one method's arguments. All class versions share it, and convert the bytes (`codec/additions.py`)."""

    def __init__(self, signature: inspect.Signature, kinds: Mapping[str, Kind]) -> None:
        _, *parameters = signature.parameters.values()
        self._signature = signature
        self._kinds = kinds
        self.keyword_only = tuple(one.name for one in parameters if one.kind is _Parameter.KEYWORD_ONLY)

        self._all_scalars = all(kind.scalar for kind in kinds.values())
        self._has_dates = any(kind.dates for kind in kinds.values())
        self._has_unassigned = any(kind.unassigned for kind in kinds.values())
        #: Whether the codec may accept arguments that Python would encode differently.
        self.is_ambiguous = self._has_dates or any(kind.records for kind in kinds.values())
        #: Whether arguments are known to be valid if they encode to the bytes that were sent. A
        #: dataclass that lacks a field does that too.
        self._equal_bytes_suffice = not any(kind.dataclasses or kind.dates for kind in kinds.values())

        declared = [(name, kind.annotation) for name, kind in kinds.items()]
        received = msgspec.defstruct("Arguments", declared, forbid_unknown_fields=True)
        self._decode: Callable[[Any], Any] = msgpack.Decoder(received).decode
        if any(kind.json for kind in kinds.values()):
            self._decode = partial(_decode_with_json, self._decode)

        #: Whether msgspec's constructor would accept arguments that Python rejects.
        self._needs_binding = any(one.kind is not _Parameter.POSITIONAL_OR_KEYWORD for one in parameters)
        sent = {name: _or_int(kind.exact) if float in kind.exact else kind for name, kind in kinds.items()}
        if self._needs_binding:
            fields = [(name, kind.annotation) for name, kind in sent.items()]
        else:
            fields = [_with_default(one, sent[one.name].annotation) for one in parameters]
        self._call = msgspec.defstruct("Call", fields)

        field_infos = tuple(seen.Field(name, name, kind.info) for name, kind in sent.items())
        self._info = seen.StructType(self._call, field_infos)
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
        data = _encode(call)
        self._decode(data)
        return data

    def _convert(self, call: Any) -> bytes:
        """Converts the arguments to their declared types. Raises if one of them would lose data."""
        # `ordered` also writes the defaults that a dataclass does not hold itself. The nodes require them.
        data = _encode(ordered(call, offsets=True)) if self._has_unassigned else self._encode(call)
        read = self._decode(data)

        compared = list(zip(self._kinds.values(), _values_of(call), _values_of(read)))
        if all(kind.scalar or identical(value, decoded) for kind, value, decoded in compared):
            return data

        for name, (kind, value, decoded) in zip(self._kinds, compared):
            if lost := loss(value, decoded):
                raise TypeError(f"{name} contains {lost}{_HOOK_ADVICE if kind.hooks else ''}")
        return _encode(ordered(read, offsets=True)) if self.is_ambiguous else data

    def _encode(self, call: Any) -> bytes:
        return _encode(ordered(call, offsets=True) if self._has_dates and has_offsets(call) else call)

    # ---- on the nodes ------------------------------------------------------------------------------------------------

    def peek(self, data: msgspec.Raw) -> tuple[Any, ...]:
        """Decodes the arguments without the checks of `read`, for an estimate."""
        return _values_of(self._decode(data))

    def read(self, data: bytes | memoryview | msgspec.Raw, state: object) -> tuple[Any, ...]:
        """Decodes the arguments for a method of `state`, and checks them, because the caller is not trusted."""
        read = self._decode(data)
        if not self.is_ambiguous or (self._equal_bytes_suffice and bytes(data) == _encode(read)):
            return _values_of(read)
        if not is_exact(state):
            return _values_of(self._checked_in_format_1(data, read))

        values = _values_of(read)
        if self._keeps_shape and self._is_complete(data):
            return values
        if self._lossless.accepts(self._call(*values)):
            compare_shapes(data, _encode(read))
        else:
            check_shape(data, read, self._encode(read))
        return values

    @cached_property
    def _keeps_shape(self) -> bool:
        return keeps_shape(self._info)

    def _checked_in_format_1(self, data: bytes | memoryview | msgspec.Raw, read: Any) -> Any:
        again = _encode(read)
        check_shape(data, read, again)
        return self._decode(again)  # converts times to UTC, and reapplies `__post_init__`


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
