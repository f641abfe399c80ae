"""Converts the arguments of a table's scan to a range of encoded keys."""

from collections.abc import Callable
from typing import Any, Final

from .._context.moment import may_work_for_command, running_format
from .._formats import SHORT_BOUND_FORMAT
from .byte_table import end_of_prefix
from .field import TableType

_SHORT_BOUND_ADVICE: Final = (
    f"a command needs library format {SHORT_BOUND_FORMAT} to use a shorter tuple as a bound; "
    "pass a whole key or prefix=, or upgrade raftify_ffi on every member and then deploy a new version of the class, "
    "such as one that marks this command with changed="
)
_THREAD_ADVICE: Final = (
    "a table of a deterministic class accepts a shorter tuple as a bound only in a query, on a node's thread, or on the "
    "main thread of the main process, and not in a byte-level store; pass a whole key or prefix="
)


def encoded_range(
    declared: TableType, start: Any, stop: Any, prefix: Any, reverse: bool = False, after: Any = None
) -> tuple[bytes, bytes | None]:
    """Returns the lowest encoded key to include, and the lowest to exclude, or None for the end of the table."""
    low = b"" if start is None else _encoded_bound(declared, start)
    high = None if stop is None else _encoded_bound(declared, stop)

    if prefix is not None:
        first = _encoded(declared, "prefix", declared.key.encode_prefix, prefix)
        low, high = max(low, first), _lower_stop(high, end_of_prefix(first))

    if after is None:
        return low, high
    last = _encoded(declared, "key", declared.key.encode, after)
    if reverse:
        return low, _lower_stop(high, last)
    return max(low, last + b"\0"), high


def _encoded(declared: TableType, what: str, encode: Callable[[Any], bytes], value: Any) -> bytes:
    try:
        return encode(value)
    except TypeError as error:
        raise TypeError(f"invalid {what} for {declared.where}: {error}") from None


def _encoded_bound(declared: TableType, bound: Any) -> bytes:
    needs_whole_key = declared.had_strict_bounds and running_format() < SHORT_BOUND_FORMAT
    try:
        return declared.key.encode(bound) if needs_whole_key else declared.key.encode_bound(bound)
    except TypeError as error:
        # This can be the outcome of a logged command, so its text must not change. The node logs its cause too.
        advice = _THREAD_ADVICE if may_work_for_command() else _SHORT_BOUND_ADVICE
        cause = TypeError(advice) if _is_valid_bound(declared, bound) else None
        raise TypeError(f"invalid key for {declared.where}: {error}") from cause


def _is_valid_bound(declared: TableType, bound: Any) -> bool:
    try:
        declared.key.encode_bound(bound)
    except TypeError, ValueError:
        return False
    return True


def _lower_stop(one: bytes | None, other: bytes | None) -> bytes | None:
    if one is None:
        return other
    return one if other is None else min(one, other)
