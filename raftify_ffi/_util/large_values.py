"""Encodes an application's values without ending the process, however large they are.

Two things would end it. msgspec's `encode` crashes if it cannot enlarge its output, whereas `encode_into` raises
`MemoryError`. And in a container no allocation fails, because the kernel kills the process instead. So a value is
measured first. Its encoding can be far larger than the value itself, if that refers to one object many times.

A value's *size* is an estimate from below: the length of each string, and one byte for any other item.
"""

import dataclasses
import functools
from collections.abc import Callable, Iterable
from decimal import Decimal
from typing import Any, Final

import msgspec

from .allocator import reserve
from .models import is_model, model_field_names
from .resident_memory import resident_limit, resident_memory
from .wrapped_values import unwrapped, wrapper_name

#: A value up to this size may go to msgspec's `encode`, which is faster than `encode_into`.
SMALL_SIZE: Final = 64 << 10
#: Asking the system for its limits takes as long as encoding this many bytes.
_UNCHECKED_BYTES: Final = 4 << 20
_ADVICE: Final = "use several smaller values, or give the process more memory"
#: The error for a value whose size is 0.
TOO_DEEP: Final = "it contains itself, or is nested more than 100 levels deep; flatten it"

TEXT_TYPES: Final = frozenset((str, bytes, bytearray))
_SMALL_TYPES: Final = frozenset((type(None), bool, int, float))
#: It gives a short number the size 1.
_DECIMAL_OVERHEAD: Final = Decimal().__sizeof__() - 1


def check_room(size: int) -> None:
    """Raises `MemoryError` if the process cannot get this many more bytes."""
    if size <= _UNCHECKED_BYTES:
        return
    if size > resident_limit() - (resident_memory() or 0):
        raise _too_large(size)
    try:
        reserve(size).close()
    except MemoryError:
        raise _too_large(size) from None


def _too_large(size: int) -> MemoryError:
    return MemoryError(f"encoding a value needs at least {size:,} bytes, which this process does not have; {_ADVICE}")


def safe_encode(encoder: msgspec.msgpack.Encoder | msgspec.json.Encoder) -> Callable[[Any], bytes]:
    """Returns a replacement for `encoder.encode` that raises `MemoryError` if an allocation fails."""
    encode_into = encoder.encode_into

    def encode(value: Any) -> bytes:
        buffer = bytearray(64)
        try:
            encode_into(value, buffer)
        except MemoryError:
            raise MemoryError(f"encoding a value needs more memory than this process has; {_ADVICE}") from None
        return buffer.take_bytes()

    return encode


def decimal_size(value: Any) -> int:
    """Returns 0 for any other value. Unlike `str`, it takes constant time."""
    return value.__sizeof__() - _DECIMAL_OVERHEAD if type(value) is Decimal else 0


def size_of(value: Any) -> int:
    """Returns the size of a value of any type. It is 0 for one that is nested too deeply, which no encoder accepts."""
    try:
        return _total_size((value,), {})
    except RecursionError:
        return 0


def _total_size(values: Iterable[Any], known: dict[int, int]) -> int:
    """`known` has the size of each object that has been visited, so the time does not grow with its references."""
    size = 0
    for value in values:
        cls = type(value)
        if cls in TEXT_TYPES:
            size += 1 + len(value)
        elif cls in _SMALL_TYPES:
            size += 1
        elif cls is Decimal:
            size += decimal_size(value)
        elif cls is memoryview:
            size += value.nbytes
        else:
            if id(value) not in known:
                known[id(value)] = 1 + _total_size(_items_of(value), known)
            size += known[id(value)]
    return size


def _items_of(value: Any) -> Iterable[Any]:
    """A subclass of a container may override `__iter__`, which the encoders do not call."""
    cls: Any = type(value)
    for base in (list, tuple, set, frozenset):
        if issubclass(cls, base):
            return base.__iter__(value)
    for mapping in (dict, frozendict):
        if issubclass(cls, mapping):
            return (*mapping.keys(value), *mapping.values(value))
    if wrapper_name(cls) is not None:
        return [unwrapped(value)]
    return [getattr(value, name, None) for name in _field_names(cls)]


@functools.lru_cache(maxsize=1024)
def _field_names(cls: Any) -> tuple[str, ...]:
    if issubclass(cls, msgspec.Struct):
        return tuple(cls.__struct_fields__)
    if dataclasses.is_dataclass(cls):
        return tuple(field.name for field in dataclasses.fields(cls))
    return model_field_names(cls) if is_model(cls) else ()
