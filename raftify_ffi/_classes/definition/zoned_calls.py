"""The form of a call whose times keep their zones (docs/reference/call-format.md). It needs `ZONED_CALL_FORMAT`.

Its arguments start with `ZONES_ENTRY`. Only then may they, and the result, have the extension of `_values/codec/zones.py`.
"""

from typing import Any, Final

import msgspec

from ..._apply.faults import Doubt
from ..._errors import InvalidArgument
from ..._formats import ZONED_CALL_FORMAT
from ..._model.call_format import ZONES_ENTRY, map_header, read_call, split_expected
from ..._values.codec.validation import contents
from ..._values.codec.zones import PLAIN_OFFSETS, MissingZone, decode_if_zoned, without_zones

#: How a map starts with the entry, by its header without the entry if that is one byte, and the reverse.
_MARKED_STARTS: Final = {map_header(size)[0]: map_header(size + 1) + ZONES_ENTRY for size in range(16)}
_PLAIN_HEADERS: Final = {start: bytes([header]) for header, start in _MARKED_STARTS.items()}
_SHORT_START: Final = 1 + len(ZONES_ENTRY)
_LONG_START: Final = 3 + len(ZONES_ENTRY)
#: The first byte of a map with a header of three bytes.
_LONG_MAP: Final = 0xDE


def marked(arguments: bytes) -> bytes:
    """Adds the entry to encoded arguments, unless they have it."""
    if (start := _MARKED_STARTS.get(arguments[0])) is not None:
        rest = arguments[1:]
    else:
        start, rest = map_header(int.from_bytes(arguments[1:3]) + 1) + ZONES_ENTRY, arguments[3:]
    return arguments if rest.startswith(ZONES_ENTRY) else start + rest


def unmarked(arguments: bytes | memoryview | msgspec.Raw) -> bytes | None:
    """Returns encoded arguments without the entry, or None if they lack it."""
    data = memoryview(arguments)
    if (header := _PLAIN_HEADERS.get(data[:_SHORT_START].tobytes())) is not None:
        return header + data[_SHORT_START:]

    size = int.from_bytes(data[1:3])
    is_long = data[3:_LONG_START] == ZONES_ENTRY and data[0] == _LONG_MAP and size > 0
    return map_header(size - 1) + data[_LONG_START:] if is_long else None


def decode_zoned_arguments(data: Any) -> Any:
    """Like `decode_if_zoned`. Raises `ValueError` for a zone that this machine lacks."""
    try:
        return decode_if_zoned(data, is_trusted=False)
    except MissingZone as error:
        raise ValueError(
            f"this machine does not have the time zone {error.key!r}; install or update {error.package} on every node, or "
            "pass the time in UTC"
        ) from Doubt("another node may have that zone")


def plain_arguments(arguments: bytes) -> bytes:
    """Returns encoded arguments in the form of older library formats, which have only UTC offsets."""
    data = unmarked(arguments)
    return arguments if data is None else without_zones(data)


def plain_call(data: bytes) -> bytes:
    """Like `plain_arguments`, for a whole command or query. Raises `InvalidArgument` if a time has no such form."""
    try:
        call = read_call(split_expected(data)[1])
    except ValueError, RecursionError, msgspec.MsgspecError:
        return data  # a watch may be given any bytes
    arguments = bytes(call.arguments)
    if unmarked(arguments) is None:
        return data

    if PLAIN_OFFSETS.is_needed(contents(decode_zoned_arguments(arguments))):
        raise InvalidArgument(
            f"{call.cls}.{call.name}: a time without a UTC offset in whole minutes needs library format "
            f"{ZONED_CALL_FORMAT}, which starts once every member is upgraded and connected; pass the time in UTC"
        )
    path = bytes(call.path)
    return data[: -len(arguments + path)] + plain_arguments(arguments) + path
