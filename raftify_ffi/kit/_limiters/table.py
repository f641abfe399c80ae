"""`LimitTable`: one entry for each rate limit, so that a call reads and writes only that."""

import operator
from collections.abc import Iterator
from typing import Any, Final

from msgspec import msgpack

from ..._tables.field import Step
from ..._tables.keys import decode_text, encode_text
from ..._tables.ordered import POSITION_BYTES, OrderedTable, in_order

#: A rate and a burst.
Setting = tuple[float, int]
#: When the full burst is available again, and the setting of the latest call. Library format 1 records no setting.
Limit = tuple[int, Setting | None]

#: An entry starts with its position, and with that of its setting: snapshots in format 2 have a dict for each.
_POSITIONS_BYTES: Final = 2 * POSITION_BYTES
_NO_POSITION: Final = bytes(POSITION_BYTES)

_encode: Final = msgpack.Encoder().encode
_decode: Final = msgpack.Decoder(tuple[int | str, tuple[Any, Any] | None]).decode


def _limit_in(entry: bytes) -> Limit:
    free, setting = _decode(entry[_POSITIONS_BYTES:])
    return int(free), setting


def _at_old_positions(old: bytes, new: bytes) -> bytes:
    kept = POSITION_BYTES if old.startswith(_NO_POSITION, POSITION_BYTES) else _POSITIONS_BYTES
    return old[:kept] + new[kept - POSITION_BYTES :]


class LimitTable[K: str, V](OrderedTable[K, V]):
    """As a mapping, it has only the time of each limit."""

    __slots__ = ()

    def limit(self, name: str) -> Limit | None:
        entry = self._data.get(encode_text(name))
        return None if entry is None else _limit_in(entry)

    def limits(self, prefix: str, after: str | None) -> Iterator[tuple[str, Limit]]:
        """Yields the limits whose names start with `prefix` and follow `after`, in order of name."""
        found = self._data.scan_prefix(encode_text(prefix), None if after is None else encode_text(after))
        return ((decode_text(key), _limit_in(entry)) for key, entry in found)

    def store(self, name: str, free: int, setting: Setting | None) -> None:
        try:
            value = _encode((free, setting))
        except OverflowError:
            value = _encode((str(free), setting))
        table = self._data
        old = table.set(
            name, encode_text(name), (table.next_position if setting else _NO_POSITION) + value, _at_old_positions
        )
        if setting and old and old.startswith(_NO_POSITION, POSITION_BYTES):
            table.advance()
        self._update_dict(name)

    def __setitem__(self, name: str, free: Any) -> None:
        limit = self.limit(name)
        self.store(name, free, limit[1] if limit else None)

    def set_from_dict(self, key: str, value: Any) -> None:
        self[key] = int(operator.index(value))

    def hand_over(self, successor: Any) -> None:
        """Keeps the settings of the limits that remain, because an assigned dict has only their times. Reading those
        raises if one is not an integer.
        """
        for name, (free, setting) in list(successor.limits("", None)):
            if setting is None:
                limit = self.limit(name)
                successor.store(name, free, limit[1] if limit else None)
        super().hand_over(successor)

    def _value_in(self, entry: bytes) -> Any:
        return _limit_in(entry)[0]

    def entries(self, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return ((key, entry[_POSITIONS_BYTES:]) for key, entry in self._data.scan(start))

    def setting_steps(self) -> Iterator[Step]:
        """Yields the settings as library format 2 stores them."""
        rows = ((entry[POSITION_BYTES:_POSITIONS_BYTES], key, entry) for key, entry in self._data.scan())
        for row in in_order(None if row[0] == _NO_POSITION else row for row in rows):
            yield row and (decode_text(row[1]), _limit_in(row[2])[1], len(row[1]) + len(row[2]))
