"""Selects the rows of `raftify_cli table scan`: by a range of keys, by an index, and by the values of fields."""

import json
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from itertools import takewhile
from typing import Any, NamedTuple

from msgspec import msgpack

from .._admin.stored_field import Row, StoredField
from .._classes.admin_calls import IndexInfo
from .._datastore.indexes.row_reader import ROW_ERRORS, FieldPath, RowReader
from .._datastore.indexes.sort_keys import ENCODED_NONE, ValueCodec, value_codec
from .._tables.byte_table import end_of_prefix
from .._values.json.json_form import json_form, other_names
from .._values.json.json_text import InvalidValue, at
from .._values.json.json_wrapped import has_secrets
from .._values.types.stored_types import NONE, RECORD, Member
from ._exit import InvalidUsage
from ._table_arguments import typed
from ._table_sources import ClusterSource, Source


class Bounds(NamedTuple):
    """The words of the options."""

    start: str | None
    stop: str | None
    prefix: str | None
    after: str | None


def key_range(table: StoredField, bounds: Bounds, *, reverse: bool) -> tuple[bytes, bytes | None]:
    """Returns the lowest encoded key to include, and the lowest to exclude."""
    start, stop, prefix, after = bounds
    lows: list[bytes] = [b""]
    highs: list[bytes | None] = []
    if start is not None:
        lows.append(typed("--start", start, table.key.bound_from_json))
    if stop is not None:
        highs.append(typed("--stop", stop, table.key.bound_from_json))
    if prefix is not None:
        lows.append(typed("--prefix", prefix, table.key.prefix_from_json))
        highs.append(end_of_prefix(lows[-1]))

    if after is not None and reverse:
        highs.append(typed("--after", after, table.key.from_json))
    elif after is not None:
        lows.append(typed("--after", after, table.key.from_json) + b"\0")
    return max(lows), min((high for high in highs if high is not None), default=None)


# ---- --where ---------------------------------------------------------------------------------------------------------


class Filter:
    """It compares values as an index does, so `1.5` equals `1.50`, and a time equals that instant in another zone."""

    def __init__(self, table: StoredField, conditions: Sequence[str]) -> None:
        #: The encoded values, by the names of their fields.
        self.values: dict[str, bytes] = {}
        paths, codecs, self._expected = [], [], b""
        for condition in conditions:
            name, separator, word = condition.partition("=")
            if not separator or name in self.values:
                raise InvalidUsage("--where: expected FIELD=VALUE, once for each field")
            paths.append(_path_of(table, name))
            members = _comparable_type(table, paths[-1])
            codecs.append(_codec_for(members))

            self.values[name] = typed(f"--where {name}", word, json_form(members).from_json)
            stored = msgpack.decode(self.values[name])
            self._expected += ENCODED_NONE if stored is None else codecs[-1].encode_stored(stored)
        self._reader = RowReader(table.value_type, paths, codecs) if paths else None

    def matches(self, row: Row) -> bool:
        try:
            return self._reader is None or self._reader.read(row.data)[0] == self._expected
        except ROW_ERRORS:  # it is another member of a union
            return False

    def fixed_fields(self, index: IndexInfo) -> list[str]:
        """Returns the first fields of an index, as far as each has a condition."""
        return list(takewhile(self.values.__contains__, index.fields))

    def best_index(self, indexes: Sequence[IndexInfo]) -> IndexInfo | None:
        usable = [index for index in indexes if self.fixed_fields(index)]
        return max(usable, key=lambda index: (len(self.fixed_fields(index)), -len(index.fields)), default=None)


def _path_of(table: StoredField, name: str) -> FieldPath:
    """The key of a `TypedDict` may itself contain a dot."""
    is_own_field = any(field.name == name for record in table.records for field in record.fields)
    return (name,) if is_own_field else tuple(name.split("."))


def _comparable_type(table: StoredField, path: FieldPath) -> list[Member]:
    members, where = table.value_type, f"--where {'.'.join(path)}"
    for name in path:
        fields = [field for record in members for field in record.fields]
        if not fields:
            raise InvalidUsage(f"{where}: only a record has fields; filter the output with a tool such as jq")
        types = [one for field in fields if field.name == name for one in field.type]
        if not types:
            raise InvalidUsage(f"{where}: there is no such field; {other_names(name, [one.name for one in fields])}")
        members = [one for number, one in enumerate(types) if one not in types[:number]]

    if any(one.kind in (RECORD, "dict") for one in members):
        raise InvalidUsage(
            f"{where}: a record or a dict cannot be compared; name a field of a record, as in address.city"
        )
    if has_secrets(members):
        raise InvalidUsage(f"{where}: the result would reveal a secret; filter by another field")
    return members


def _codec_for(members: list[Member]) -> ValueCodec:
    try:
        return value_codec(members)
    except TypeError:  # it has no order
        return ValueCodec(_as_text, _as_text)


def _as_text(stored: Any) -> bytes:
    return json.dumps(stored, sort_keys=True, default=lambda one: msgpack.encode(one).hex()).encode() + b"\0"


# ---- indexes ---------------------------------------------------------------------------------------------------------


def named_index(state: Source, table: StoredField, names: str) -> IndexInfo:
    if not isinstance(state, ClusterSource):
        raise InvalidUsage(
            "--index needs a running datastore, on a node that is not outvoted, because indexes are not stored; "
            "use `table scan --where FIELD=VALUE`"
        )

    indexes, fields = state.summary(table).indexes, [name.strip() for name in names.split(",")]
    for index in indexes:
        if index.fields == fields:
            return index
    known = " or ".join(f"--index {','.join(index.fields)}" for index in indexes) or "`table scan --where` instead"
    raise InvalidUsage(f"{table.name} has no index on {', '.join(fields)}; use {known}")


class IndexLookup:
    def __init__(self, cluster: Source, table: StoredField, index: IndexInfo, where: Filter) -> None:
        assert isinstance(cluster, ClusterSource)
        self._cluster, self._table, self._index = cluster, table, index
        # A row that lacks a field has None in the index.
        self._forms = [
            json_form([*members, *[Member(NONE)] * (Member(NONE) not in members)]) for members in index.types
        ]
        #: The values of the first fields, which all selected rows have.
        self._fixed = [where.values[name] for name in where.fixed_fields(index)]

    def rows_with(self, word: str) -> Iterator[Row]:
        """Yields up to two rows that have these values."""
        return self._rows(2, prefix=typed("KEY", word, partial(self._encoded, len(self._forms))))

    def scan(self, bounds: Bounds, *, reverse: bool, limit: int) -> Iterator[Row]:
        options: dict[str, Any] = {"prefix": self._fixed}
        for name in ("start", "stop"):
            if (word := getattr(bounds, name)) is not None:
                options[name] = typed(f"--{name}", word, partial(self._encoded, 1))
        if bounds.prefix is not None:
            options["prefix"], options["is_text_prefix"] = typed("--prefix", bounds.prefix, self._prefix)
        if bounds.after is not None:
            options["after"] = typed("--after", bounds.after, self._after)
        return self._rows(limit, reverse=reverse, **options)

    def _rows(self, limit: int, **options: Any) -> Iterator[Row]:
        scan = partial(self._cluster.admin.scan_index, self._table.name, self._index.fields, **options)
        return self._cluster.paged(scan, limit)

    def _encoded(self, at_least: int, value: Any) -> list[bytes]:
        """Encodes the values of the first fields. One alone needs no array."""
        forms = self._forms
        is_single = not isinstance(value, list) or (len(forms) == 1 and forms[0].reads(value))
        values = [value] if is_single else value
        if not at_least <= len(values) <= len(forms):
            raise InvalidValue(f"expected an array with the values of {', '.join(self._index.fields)}")
        return [at(name, form.from_json, one) for name, form, one in zip(self._index.fields, forms, values)]

    def _prefix(self, value: Any) -> tuple[list[bytes], bool]:
        """As in Python, an array has whole values, and text is the start of the first field."""
        is_text = {one.kind for one in self._index.types[0]} - {NONE} in ({"str"}, {"bytes"})
        return self._encoded(1, value), is_text and value is not None and not isinstance(value, list)

    def _after(self, value: Any) -> list[bytes]:
        names, forms = self._index.fields[len(self._fixed) :], self._forms[len(self._fixed) :]
        if names and not (isinstance(value, list) and len(value) == len(names) + 1):
            raise InvalidValue(f"expected an array with the {', '.join(names)} and the key of the last row")

        *values, key = value if names else [value]
        encoded = [at(name, form.from_json, one) for name, form, one in zip(names, forms, values)]
        return [*self._fixed, *encoded, self._table.key.from_json(key)]

    def position_of(self, shown: Mapping[str, Any]) -> Any:
        """Returns what `--after` takes for a row."""
        values = []
        for name in self._index.fields[len(self._fixed) :]:
            value = shown["value"]
            for step in _path_of(self._table, name):
                value = value.get(step) if isinstance(value, dict) else None
            values.append(value)
        return [*values, shown["key"]] if values else shown["key"]
