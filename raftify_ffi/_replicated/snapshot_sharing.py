"""Makes equal immutable values of a restored state share one object, as they typically did in the running state.

Decoding creates a new object for each occurrence of a value. Within a row, all repetitions are merged. A table of
every value in the state would need more memory than it saves, so only a sample of each column is indexed. A column
enters the table once its samples turn up in other rows.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from datetime import date, datetime, timedelta
from decimal import Decimal
from itertools import islice
from typing import Any, Final
from uuid import UUID

from msgspec import Struct, msgpack

from .._util.collector import untracked
from .codec.compare import field_names
from .snapshot_columns import Build, Columns, TooLarge, is_frozen

#: Equal values of these types are indistinguishable, apart from the sign of a float zero.
_SHARED_TYPES: Final = frozenset((str, bytes, int, float, date, timedelta, UUID))
_NEGATIVE_ZERO: Final = msgpack.encode(-0.0)
_SAMPLE_INTERVAL: Final = 64
#: A column enters the table when this fraction of another column's values appear to come from it.
_MIN_OVERLAP: Final = 0.25
#: Strings and bytes of this average length always enter the table, which costs little by comparison.
_LONG_VALUE_BYTES: Final = 512
#: The number of objects that are copied at a time.
_MAX_OBJECTS: Final = 1 << 18


class _Table:
    """The values of one type that earlier rows contained."""

    def __init__(self) -> None:
        self._known: dict[Any, Any] = {}
        #: The values of the columns that are not in `_known`, by path, and the paths of their samples.
        self._unindexed: defaultdict[str, list[Sequence[Any]]] = defaultdict(list)
        self._samples: dict[Any, str] = {}
        self._indexed: set[str] = set()

    def share(self, values: Sequence[Any], path: str, in_row: dict[Any, Any]) -> Sequence[Any]:
        before = len(in_row)
        earlier = map(self._known.get, values, values) if self._known else values
        shared = tuple(map(in_row.setdefault, values, earlier))
        if new := untracked(islice(in_row.values(), before, None)):
            self._add(new, path)
        return shared

    def _add(self, new: Sequence[Any], path: str) -> None:
        for source, hits in Counter(filter(None, map(self._samples.get, new))).items():
            if hits >= max(2, _MIN_OVERLAP * len(new) / _SAMPLE_INTERVAL):
                self._indexed.add(source)
                for values in self._unindexed.pop(source, ()):
                    self._known.update(zip(values, values))
        is_long = isinstance(new[0], (str, bytes)) and sum(map(len, new)) >= _LONG_VALUE_BYTES * len(new)
        if is_long or path in self._indexed:
            self._known.update(zip(new, new))
        else:
            self._unindexed[path].append(new)
            self._samples.update(dict.fromkeys(new[_SAMPLE_INTERVAL // 2 :: _SAMPLE_INTERVAL], path))


class _SharingColumns(Columns):
    """Rebuilds one row from shared values. Rebuilt dataclasses also store their fields inline, unlike decoded ones."""

    def __init__(self, tables: defaultdict[type, _Table]) -> None:
        super().__init__(_MAX_OBJECTS, 1 << 62)
        self._tables = tables
        self._in_row: defaultdict[type, dict[Any, Any]] = defaultdict(dict)

    def _scalars(self, kind: type, values: Sequence[Any], path: str) -> Build:
        if kind is Decimal or kind is datetime:
            # Equal values of these types can differ in precision or time zone.
            return lambda: tuple(map(self._in_row[kind].setdefault, map(str, values), values))
        if kind not in _SHARED_TYPES or (kind is float and _NEGATIVE_ZERO in msgpack.encode(values)):
            return lambda: values
        return lambda: self._tables[kind].share(values, path, self._in_row[kind])

    def _build_records(self, kind: Any, fields: list[Sequence[Any]]) -> Sequence[Any]:
        records = super()._build_records(kind, fields)
        has_eq = kind.__struct_config__.eq if issubclass(kind, Struct) else kind.__eq__ is not object.__eq__
        if not (is_frozen(kind) and has_eq):
            return records
        if any(len(set(map(id, column))) == len(records) for column in fields):
            return records
        first: dict[tuple[int, ...], Any] = {}
        return tuple(map(first.setdefault, zip(*(map(id, column) for column in fields)), records))


class Sharing:
    """Deduplicates the values of one state while it is loaded."""

    def __init__(self) -> None:
        self._tables: defaultdict[type, _Table] = defaultdict(_Table)

    def shared(self, value: Any, path: str) -> Any:
        """Returns an equal value that shares objects with earlier ones. `value` may be modified."""
        try:
            return _SharingColumns(self._tables).copy((value,), path)()[0]
        except TooLarge:
            pass
        # A long row is rebuilt piece by piece, so that it is never in memory twice.
        if type(value) is dict:
            keys = self._shared_list(list(value), f"{path}[]")
            values = list(value.values())
            value.clear()
            value.update(zip(keys, self._shared_list(values, f"{path}{{}}")))
        elif type(value) is list:
            self._shared_list(value, f"{path}[]")
        elif type(value) in (tuple, set, frozenset):
            return type(value)(self._shared_list(list(value), f"{path}[]"))
        elif not hasattr(value, "__post_init__"):
            for name in field_names(type(value)) or ():
                if type(inner := getattr(value, name)) in (dict, list):
                    self.shared(inner, f"{path}.{name}")
        return value

    def _shared_list(self, values: list[Any], path: str) -> list[Any]:
        at, count = 0, _MAX_OBJECTS >> 6
        while at < len(values):
            try:
                values[at : at + count] = _SharingColumns(self._tables).copy(values[at : at + count], path)()
            except TooLarge:
                if count > 1:
                    count //= 2
                    continue
                values[at] = self.shared(values[at], path)
            at, count = at + count, min(2 * count, _MAX_OBJECTS >> 6)
        return values
