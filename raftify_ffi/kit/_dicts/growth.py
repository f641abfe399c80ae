"""The bytes that a write adds to the state if all its keys are new.

That can be several times the size of the call: tables escape the zero bytes of a key, and repeat the key beside a large
value. The index of TTLs repeats the key and the dict's name.
"""

from typing import Final

from ..._capacity.ledger import text_size
from ..._tables.byte_table import entry_size
from ..._tables.keys import encode_text
from ..._tables.ordered import group_overhead
from .items import fresh_ttl_size

#: The version and the deadline before a value.
_RECORD_HEADER_BYTES: Final = 16
#: A new dict stores its name twice.
_NAMES_PER_DICT: Final = 2


def write_growth(name: str, values: dict[str, bytes | None], _: object, ttls: dict[str, float]) -> int:
    overhead = group_overhead(name)
    entries = sum(
        entry_size(overhead + _escaped_length(key), _RECORD_HEADER_BYTES + len(data))
        for key, data in values.items()
        if data is not None
    )
    return entries and entries + _NAMES_PER_DICT * text_size(name) + sum(fresh_ttl_size(name, key) for key in ttls)


def declared_write_growth(
    name: str, values: dict[str, bytes | None], sizes: list[int], ttls: dict[str, float], _: bytes
) -> int:
    return write_growth(name, values, sizes, ttls)


def replacement_growth(name: str, key: str, data: bytes, ttl: float | None) -> int:
    return write_growth(name, {key: data}, None, {}) + touch_growth(name, key, ttl)


def touch_growth(name: str, key: str, ttl: float | None) -> int:
    return 0 if ttl is None else fresh_ttl_size(name, key)


def _escaped_length(text: str) -> int:
    return len(encode_text(text)) + text.count("\0")
