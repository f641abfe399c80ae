"""Makes equal immutable values of a restored state share one object, as they typically did in the running state.

Decoding creates a new object for each occurrence of a value. Within a row, all repetitions are merged. A table of
every value in the state would need more memory than it saves, so only a sample of each column is indexed. A column
enters the table once its samples turn up in other rows. Searching takes longer than decoding, so in a field without
repetitions, most rows are only sampled.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from itertools import islice, repeat
from operator import attrgetter, is_
from typing import Any, Final
from uuid import UUID

from msgspec import Struct, msgpack

from ..._classes.snapshot.columns import Build, Columns, TooLarge, Unchanged
from ..._util.collector import untracked
from ..._values.codec.compare import field_names, is_frozen

#: Equal values of these types are indistinguishable, apart from the sign of a float zero.
_SHARED_TYPES: Final = frozenset((str, bytes, int, float, date, timedelta, UUID))
_encode: Final = msgpack.Encoder().encode
_NEGATIVE_ZERO: Final = msgpack.encode(-0.0)
_SAMPLE_INTERVAL: Final = 64
#: A column enters the table when this fraction of another column's values appear to come from it.
_MIN_OVERLAP: Final = 0.25
#: Strings and bytes of this average length always enter the table, which costs little by comparison.
_LONG_VALUE_BYTES: Final = 512
#: After this many rows of a field without a repetition, only one in that many is searched.
_SEARCH_INTERVAL_ROWS: Final = 8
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
        sources = list(filter(None, map(self._samples.get, new)))
        for source in dict.fromkeys(sources):
            if sources.count(source) >= max(2, _MIN_OVERLAP * len(new) / _SAMPLE_INTERVAL):
                self._indexed.add(source)
                for values in self._unindexed.pop(source, ()):
                    self._known.update(zip(values, values))
        if self.indexes(new, path):
            self._known.update(zip(new, new))
        else:
            self.sample(new, path)

    def indexes(self, values: Sequence[Any], path: str) -> bool:
        """Whether these values belong in the table."""
        is_long = isinstance(values[0], (str, bytes)) and sum(map(len, values)) >= _LONG_VALUE_BYTES * len(values)
        return is_long or path in self._indexed

    def sample(self, values: Sequence[Any], path: str) -> None:
        self._unindexed[path].append(values)
        self._samples.update(dict.fromkeys(values[_SAMPLE_INTERVAL // 2 :: _SAMPLE_INTERVAL], path))


class _SharingColumns(Columns):
    """Rebuilds one row from shared values. Rebuilt dataclasses also store their fields inline, unlike decoded ones."""

    _KEEPS_CONTAINERS = True

    def __init__(self, tables: defaultdict[type, _Table], searches: bool = True) -> None:
        super().__init__(_MAX_OBJECTS, 1 << 62)
        self._tables, self._searches = tables, searches
        self.has_repetitions = False
        self._in_row: defaultdict[type, dict[Any, Any]] = defaultdict(dict)

    def _scalars(self, kind: type, values: Sequence[Any], path: str) -> Build:
        if kind is Decimal or kind is datetime:
            shared: Sequence[Any] = tuple(map(self._in_row[kind].setdefault, _exact_keys(kind, values), values))
        elif kind not in _SHARED_TYPES or (kind is float and _NEGATIVE_ZERO in msgpack.encode(values)):
            shared = values
        else:
            shared = self._through_table(kind, values, path)
        if shared is values or all(map(is_, shared, values)):
            return Unchanged(values)
        self.has_repetitions = True
        return lambda: shared

    def _through_table(self, kind: type, values: Sequence[Any], path: str) -> Sequence[Any]:
        table = self._tables[kind]
        if self._searches or table.indexes(values, path):
            return table.share(values, path, self._in_row[kind])
        table.sample(untracked(values), path)
        return values

    def _records(self, kind: Any, values: Sequence[Any], getters: Sequence[Callable[[Any], Any]], path: str) -> Build:
        build = super()._records(kind, values, getters, path)
        if not (self._searches and isinstance(build, Unchanged)) or _has_unique(map(get, values) for get in getters):
            return build
        self.has_repetitions = True
        return lambda: self._build_records(kind, [tuple(map(get, values)) for get in getters])

    def _can_rebuild(self, kind: Any, records: Sequence[Any], fields: int) -> bool:
        """Only `__post_init__` can give a decoded record other attributes than its fields."""
        return super()._can_rebuild(kind, records if hasattr(kind, "__post_init__") else (), fields)

    def _build_records(self, kind: Any, fields: list[Sequence[Any]]) -> Sequence[Any]:
        records = super()._build_records(kind, fields)
        has_eq = kind.__struct_config__.eq if issubclass(kind, Struct) else kind.__eq__ is not object.__eq__
        if not (is_frozen(kind) and has_eq) or _has_unique(fields):
            return records
        first: dict[tuple[int, ...], Any] = {}
        return tuple(map(first.setdefault, zip(*(map(id, column) for column in fields)), records))


def _exact_keys(kind: type, values: Sequence[Any]) -> Iterable[Any]:
    """Returns keys that tell equal decimals or datetimes apart if they differ in precision or time zone."""
    if kind is Decimal:
        return map(str, values)
    zone = values[0].tzinfo
    has_one_zone = all(map(is_, map(attrgetter("tzinfo"), values), repeat(zone)))
    if has_one_zone and (zone is None or zone is UTC) and not any(map(attrgetter("fold"), values)):
        return map(_encode, values)  # `repr` takes ten times as long
    return map(repr, values)


def _has_unique(columns: Iterable[Iterable[Any]]) -> bool:
    """Whether some column holds a different object in each row."""
    return any(len(set(ids)) == len(ids) for ids in (list(map(id, column)) for column in columns))


class Sharing:
    """Deduplicates the values of one state while it is loaded."""

    def __init__(self) -> None:
        self._tables: defaultdict[type, _Table] = defaultdict(_Table)
        #: The number of rows since the last repetition, by path.
        self._plain_rows: Counter[str] = Counter()

    def shared(self, value: Any, path: str) -> Any:
        """Returns an equal value that shares objects with earlier ones. `value` may be modified."""
        rows = self._plain_rows[path]
        columns = _SharingColumns(self._tables, rows < _SEARCH_INTERVAL_ROWS or not rows % _SEARCH_INTERVAL_ROWS)
        with suppress(TooLarge):
            build = columns.copy((value,), path)
            self._plain_rows[path] = 0 if columns.has_repetitions else rows + 1
            return build()[0]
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
