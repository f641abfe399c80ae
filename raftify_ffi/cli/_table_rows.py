"""Turns the input of `raftify_cli table import` into encoded rows, fields and alarms."""

import functools
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, Final

from .._values.json.json_form import json_form, other_names
from .._values.json.json_text import InvalidValue, UnknownField, at
from .._values.types.stored_types import Member
from ._exit import InvalidUsage
from ._table_arguments import as_word
from ._table_cells import CellReaders
from ._table_columns import Columns, EncodedRow, ReadRow
from ._table_input import CsvRows, Input, JsonValues
from ._table_sources import ClusterSource
from ._table_spellings import Numbers

#: Stands for a table whose keys are the names of the alarms, and whose rows are their delays.
ALARMS: Final = ""
#: The name of a table, and an `EncodedRow`. A field that is not a table has an empty key.
type Write = tuple[str, bytes, bytes, bool]

_LINE_FORMS: Final = '{"table": …, "key": …, "value": …}, {"field": …, "value": …} or {"alarm": …, "seconds": …}'
_ROW_NAMES: Final = frozenset({"table", "key", "value"})
_ADVICE_FOR_ROWS: Final = "to import rows of your own, pass --table TABLE and --key COLUMN"
_NAME: Final = json_form([Member("str")])
_SECONDS: Final = json_form([Member("float")])
#: The number of different sets of names in a JSON file whose meaning is remembered.
_MAX_SHAPES: Final = 256


class ExportLines:
    """The lines of an export. It has everything that is stored, but a new cluster has only what its class declares.

    So it leaves out what the class lists in `retired=`, unless the cluster still stores that.
    """

    def __init__(self, source: Input, cluster: ClusterSource, ignored: Sequence[str]) -> None:
        self._source, self._cluster = source, cluster
        self._ignored = set(ignored)
        self._unmatched = self._ignored - cluster.fields.keys() - {"alarms"}
        #: The number of rows or values that are left out, by their entry of `retired=`.
        self.retired: Counter[str] = Counter()
        self._forms = {name: json_form(field.value_type, self._leaves_out) for name, field in cluster.fields.items()}

    def __iter__(self) -> Iterator[Write]:
        if self._source.is_csv:
            raise self._source.error(f"this is not the JSON of an export; {_ADVICE_FOR_ROWS}")

        for line in JsonValues(self._source):
            try:
                write = self._encoded(line)
            except InvalidValue as error:
                raise self._source.error(_problem(error)) from None
            if write is not None:
                yield write

        for name in sorted(self._unmatched):
            raise InvalidUsage(
                f"--ignore {name} matches nothing in the file that the class lacks; correct it, or omit it"
            )

    def _encoded(self, line: Any) -> Write | None:
        names = (line if isinstance(line, dict) else {}).keys()
        if names == _ROW_NAMES:
            return self._stored_value(str(line["table"]), line)
        if names == {"field", "value"}:
            return self._stored_value(str(line["field"]), line)
        if names != {"alarm", "seconds"}:
            raise InvalidValue(
                f"expected {_LINE_FORMS}, but it has {', '.join(names) or 'no keys':.200}; {_ADVICE_FOR_ROWS}"
            )

        if "alarms" in self._ignored:
            return None
        name = at("alarm", _NAME.store, line["alarm"])
        return ALARMS, name.encode(), at("seconds", _SECONDS.from_json, line["seconds"]), False

    def _stored_value(self, name: str, line: dict[str, Any]) -> Write | None:
        field = self._cluster.fields.get(name)
        if (field is None or name in self._ignored) and self._leaves_out(name):
            return None
        if field is None:
            advice = other_names(name, self._cluster.fields)
            raise UnknownField(f"{self._cluster.class_name} has no table or field {name:.100}; {advice}", name)
        if field.is_table != ("table" in line):
            actual = "a table" if field.is_table else "not a table"
            raise InvalidValue(f"{name} is {actual} in this cluster; remove the line, or correct the name")

        key = at("key", field.key.from_json, line["key"]) if field.is_table else b""
        return name, key, at("value", self._forms[name].from_json, line["value"]), False

    def _leaves_out(self, entry: str) -> bool:
        """Called for each value that the cluster has no place for."""
        if entry in self._ignored:
            self._unmatched.discard(entry)
            return True
        if entry in self._cluster.retired:
            self.retired[entry] += 1
        return entry in self._cluster.retired


def _problem(error: InvalidValue) -> str:
    problem = f"{error.path.removeprefix('.')}: {error.reason}" if error.path else error.reason
    if isinstance(error, UnknownField) and error.entry:
        return f"{problem}. Correct the name in the file, or pass --ignore {as_word(error.entry[:100])} to discard its values"
    return problem


def table_rows(
    source: Input, table: str, columns: Columns, decimal: str | None, date_order: str | None
) -> Iterator[Write]:
    """Yields the rows of a CSV file, or the objects of a JSON file."""
    rows = CsvRows(source, columns.is_header, columns.is_known) if source.is_csv else None
    numbers = Numbers(source, decimal, expects_point=rows is None or rows.separator != ";")
    cells = CellReaders(numbers, date_order, has_tabs=rows is not None and rows.separator == "\t")

    @functools.lru_cache(_MAX_SHAPES)
    def reader(names: tuple[str, ...]) -> ReadRow:
        return columns.reader(names, cells, is_csv=source.is_csv)

    def read_object(item: Any) -> EncodedRow:
        if not isinstance(item, dict):
            raise InvalidValue("expected an object with a name for each value")
        if (row := columns.scanned_row(item)) is not None:
            return row
        try:
            read = reader(tuple(item))
        except InvalidValue as error:
            raise InvalidValue(error.reason + _advice_for_wrapper(item)) from None
        return read(list(item.values()))

    try:
        encoded = map(read_object, JsonValues(source)) if rows is None else map(reader(tuple(rows.names)), rows)
        yield from ((table, *row) for row in encoded)
    except InvalidValue as error:
        raise source.error(_problem(error)) from None
    numbers.finish()


def _advice_for_wrapper(item: dict[str, Any]) -> str:
    for name, value in item.items():
        if isinstance(value, list) and value and isinstance(value[0], dict):
            return f". If the rows are in {name:.100}, extract that array with a tool such as jq"
    return ""
