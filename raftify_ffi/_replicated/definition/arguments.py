"""Encodes and decodes the arguments of a command or query, as declared. Every argument is always sent, by name."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

import msgspec
from msgspec import msgpack

from ..._util.canonical import ordered
from ..._util.numpy_numbers import encode_numpy
from ..codec.annotations import Kind
from ..codec.compare import identical, loss
from ..codec.json_type import check_argument_depth
from ..codec.validation import check_shape
from ..codec.values import has_offsets, is_exact

#: The most keys, members or jobs in one call to the kit. All other commands wait while it runs, and a larger one would
#: take long enough for the leader to count as hung.
MAX_COMMAND_ITEMS: Final = 250_000

_encode: Final = msgpack.Encoder(enc_hook=encode_numpy).encode
_values_of: Final = msgspec.structs.astuple
_Parameter: Final = inspect.Parameter


class ArgumentCodec:
    """The codec of one method's arguments. All class versions share it, and convert the bytes (`codec/additions.py`)."""

    def __init__(self, signature: inspect.Signature, kinds: Mapping[str, Kind]) -> None:
        _, *parameters = signature.parameters.values()
        self._signature, self._kinds = signature, kinds
        #: Whether every parameter is positional-or-keyword. With keyword-only parameters among the others, msgspec's
        #: constructor would accept arguments that Python rejects.
        self._plain = all(one.kind is _Parameter.POSITIONAL_OR_KEYWORD for one in parameters)
        self.keyword_only = tuple(one.name for one in parameters if one.kind is _Parameter.KEYWORD_ONLY)
        self._arguments = msgspec.defstruct(
            "Arguments", [(name, kind.annotation) for name, kind in kinds.items()], forbid_unknown_fields=True
        )
        if self._plain:
            self._call = msgspec.defstruct(
                "Call", [_with_default(one, kinds[one.name].annotation) for one in parameters]
            )
        self._decode: Callable[[Any], Any] = msgpack.Decoder(self._arguments).decode
        if any(kind.json for kind in kinds.values()):
            self._decode = partial(_decode_with_json, self._decode)
        #: Whether the codec may accept arguments that are encoded differently than Python would encode them.
        self.is_ambiguous = any(kind.records or kind.dates for kind in kinds.values())
        #: Whether the decoded arguments may differ even if they are encoded as Python would encode them.
        self._closely = any(kind.dataclasses or kind.dates for kind in kinds.values())
        #: The positions of the arguments that decoding could change. All others are plain scalars.
        self._compared = [number for number, kind in enumerate(kinds.values()) if not kind.scalar]
        self._dates = any(kind.dates for kind in kinds.values())
        self._unassigned = any(kind.unassigned for kind in kinds.values())

    def write(self, arguments: tuple[Any, ...], named: dict[str, Any]) -> bytes:
        """Encodes the arguments of a call. Raises if they do not match the parameters."""
        if self._plain:
            call = self._call(*arguments, **named)
        else:
            bound = self._signature.bind(None, *arguments, **named)
            bound.apply_defaults()
            call = self._arguments(*list(bound.arguments.values())[1:])
        if self._compared:
            return self._write_compared(call)
        data = _encode(call)
        self._decode(data)
        return data

    def _write_compared(self, call: Any) -> bytes:
        """Encodes the arguments, and raises if one of them would lose data on its way to the nodes."""
        # `ordered` also writes the defaults that a dataclass does not hold itself. The nodes require every field.
        data = _encode(ordered(call, offsets=True)) if self._unassigned else self._encode(call)
        read = self._decode(data)
        sent, received = _values_of(call), _values_of(read)
        for number in self._compared:
            if not identical(sent[number], received[number]):
                break
        else:
            return data
        for (name, kind), value, decoded in zip(self._kinds.items(), sent, received):
            if lost := loss(value, decoded):
                hint = (
                    "; __post_init__ runs again on each node and must leave the fields unchanged" if kind.hooks else ""
                )
                raise TypeError(f"{name} contains {lost}{hint}")
        return _encode(ordered(read, offsets=True)) if self.is_ambiguous else data

    def _encode(self, call: Any) -> bytes:
        return _encode(ordered(call, offsets=True) if self._dates and has_offsets(call) else call)

    def peek(self, data: msgspec.Raw) -> tuple[Any, ...]:
        """Decodes the arguments without the checks of `read`, for an estimate."""
        return _values_of(self._decode(data))

    def read(self, data: bytes | memoryview | msgspec.Raw, state: object) -> tuple[Any, ...]:
        """Decodes the arguments for a method of `state`. The types are checked again, because the caller is not
        trusted.
        """
        read = self._decode(data)
        if self.is_ambiguous:
            again = self._encode(read) if self._dates and is_exact(state) else _encode(read)
            if self._closely or bytes(data) != again:
                check_shape(data, read, again)
                if not is_exact(state):
                    read = self._decode(again)  # converts times to UTC, and reapplies `__post_init__`
        return _values_of(read)


def _decode_with_json(decode: Callable[[Any], Any], data: Any) -> Any:
    check_argument_depth(msgpack.decode(data, type=dict))
    return decode(data)


def _with_default(parameter: inspect.Parameter, annotation: Any) -> Any:
    if parameter.default is _Parameter.empty:
        return parameter.name, annotation
    default = parameter.default
    return parameter.name, annotation, msgspec.field(default_factory=lambda: default)
