"""The bytes that a write adds to the state if all its keys are new.

That can be several times the size of the call: tables escape the zero bytes of a key, and repeat the key beside a large
value. The index of TTLs repeats the key and the dict's name.
"""

from __future__ import annotations

from typing import Final

from ..._replicated.table.byte_table import entry_size
from ..._replicated.table.keys import encode_text
from ..._replicated.table.ordered import group_overhead

#: The version and the deadline before a value, and the fixed part of a key in the index of TTLs.
_RECORD_HEADER_BYTES: Final = 16
_TTL_HEADER_BYTES: Final = 10
#: A TTL waits in a plain dict until it starts.
_FRESH_TTL_BYTES: Final = 300


def write_growth(name: str, values: dict[str, bytes | None], _: object, ttls: dict[str, float]) -> int:
    overhead, indexed = group_overhead(name), _TTL_HEADER_BYTES + _escaped_length(name) + 2 * name.count("\0")
    return sum(
        entry_size(overhead + _escaped_length(key), _RECORD_HEADER_BYTES + len(data))
        for key, data in values.items()
        if data is not None
    ) + sum(max(_FRESH_TTL_BYTES, entry_size(indexed + _escaped_length(key), 0)) for key in ttls)


def replacement_growth(name: str, key: str, data: bytes, _: object) -> int:
    return write_growth(name, {key: data}, None, {})


def _escaped_length(text: str) -> int:
    return len(encode_text(text)) + text.count("\0")
