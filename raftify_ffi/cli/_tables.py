"""`raftify_cli table`: shows, exports and repairs the tables of a class, without the application's code."""

import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import batched, islice
from typing import Any, Final

import click

from .._admin.stored_field import Row, StoredField
from .._classes.admin_calls import IndexInfo
from .._datastore.admin.repairs import RowChange
from .._tables.byte_table import end_of_prefix
from .._values.json.json_form import JsonForm, json_form
from .._values.json.json_text import InvalidValue, at, json_line
from . import _arguments, _options, _paging, _progress, _render, _table_arguments, _table_output, _table_sources
from ._exit import CliError, InvalidUsage
from ._table_arguments import TableCommand, as_word, typed
from ._table_export import export
from ._table_import import import_lines
from ._table_output import MISSING, row_name
from ._table_sources import ClusterSource, Source

#: The number of rows that are held in memory while JSON is printed.
_ROWS_PER_PRINT: Final = 1000

_snapshot_only = click.option(
    "--snapshot-only", is_flag=True, help="For a node's directory: read its snapshot, and ignore the log after it."
)
_reads = _options.combined(_snapshot_only, _progress.option, _options.online)
_index = click.option(
    "--index", metavar="FIELD,...", help="Look the rows up by the index on these fields. Only on a cluster."
)
_part = click.option(
    "--at",
    "part",
    multiple=True,
    metavar="KEY",
    help="For a table within a dict of parts: the key of the part. Repeat it for nested dicts.",
)


@click.group("table", short_help="Show, export and repair the tables of your own class.")
def table_group() -> None:
    """Show, export and repair the tables of your own class. None of the application's code is needed.

    SOURCE is the ADDR of a cluster, a backup (- for stdin), or a node's directory. Nothing is written to a backup or a
    directory. On a cluster with roles, every command needs the admin role. Only a datastore can be changed.

    Keys and values are JSON, in a form that loses nothing. A string, a time, a UUID or a Decimal needs no quotes on the
    command line, and a tuple is an array.

    \b
    Examples:
      raftify_cli table list
      raftify_cli table get users ann
      raftify_cli table scan ./backup.raft orders --prefix ann
      raftify_cli table set users ann --field email=ann@example.org
      raftify_cli table export ./logs/node-1 --file data.jsonl
    """


table_group.command_class = TableCommand


# ---- list ------------------------------------------------------------------------------------------------------------


@table_group.command("list", short_help="List the tables and the other fields.")
@_table_arguments.source
@_reads
def _list(source: str, snapshot_only: bool, timeout: float, output: str | None) -> None:
    """List each table with its types, rows and size, and the other fields of the class.

    The kit's parts and the alarms are left out. Only a cluster shows indexes. Its sizes are those in memory, which are
    larger than those in a backup or a directory.
    """
    with _table_sources.opened(source, timeout, snapshot_only) as state:
        described = [(field, _described(state, field)) for field in state.fields.values()]
    tables = [one for field, one in described if field.is_table]
    others = [one for field, one in described if not field.is_table]

    if _render.wants_json(output):
        facts = {"class": state.class_name, "version": state.version, "kind": state.kind}
        _render.print_json({**facts, "tables": tables, "fields": others})
    else:
        _table_output.print_listing(f"{state.class_name} ({state.kind}, version {state.version})", tables, others)


def _described(state: Source, field: StoredField) -> dict[str, Any]:
    summary = state.summary(field)
    if not field.is_table:
        return {"name": field.name, "type": field.value_text, "size": summary.size}

    indexes = [{"fields": one.fields, "unique": one.is_unique} for one in summary.indexes]
    types = {"key": field.key_text, "value": field.value_text}
    return {"name": field.name, **types, "rows": summary.rows, "size": summary.size, "indexes": indexes}


# ---- get and scan ----------------------------------------------------------------------------------------------------


@table_group.command("get", short_help="Show one row, or a field that is not a table.")
@_table_arguments.source
@click.argument("table")
@click.argument("key", required=False)
@_index
@_part
@_reads
def _get(
    source: str,
    table: str,
    key: str | None,
    index: str | None,
    part: Sequence[str],
    snapshot_only: bool,
    timeout: float,
    output: str | None,
) -> None:
    """Show the row of TABLE that has KEY. The exit code is 1 if there is none.

    With --index, KEY is the value of the indexed field, or an array of values, and only one row may have it. Without KEY,
    show a field that is not a table.

    \b
    Examples:
      raftify_cli table get users ann
      raftify_cli table get orders '["ann", 17]' -o json
      raftify_cli table get users ann@example.org --index email
      raftify_cli table get ./backup.raft next_id
    """
    with _table_sources.opened(source, timeout, snapshot_only, table) as state:
        if key is None:
            shown, title = {"value": state.value(_plain_field(state, table))}, table
        else:
            field = state.table(table)
            shown = field.row_as_json(_one_row(state, field, key, index, part))
            title = row_name(field.name, shown["key"])

    if _render.wants_json(output):
        _render.print_json(shown)
    else:
        _table_output.print_value(title, shown["value"])


def _plain_field(state: Source, name: str) -> StoredField:
    field = state.field(name)
    if field.is_table:
        raise InvalidUsage(f"{name} is a table; add a key, or show its rows with `table scan`")
    return field


def _one_row(state: Source, table: StoredField, key: str, index: str | None, part: Sequence[str]) -> Row:
    if len(part) < len(table.part_keys):
        raise InvalidUsage(f"{table.name} is within a dict of parts; name the part with --at KEY")

    if index is None:
        encoded = typed("KEY", key, table.key.from_json)
        rows = state.rows(table, encoded, encoded + b"\0", reverse=False, limit=1)
        wanted = f"the key {json_line(table.key.to_json(encoded))}"
    else:
        lookup = _IndexLookup(state, table, index)
        rows = lookup.rows(prefix=lookup.values("KEY", key, is_whole=True), limit=2)
        wanted = f"{index} = {key}"

    found = list(islice(_in_part(rows, table, part), 2))
    if not found:
        raise CliError(f"{table.name} has no row with {wanted}; list its rows with `table scan`")
    if len(found) > 1:
        raise CliError(f"{table.name} has several rows with {wanted}; list them with `table scan --index --prefix`")
    return found[0]


@table_group.command("scan", short_help="Show rows in the order of their keys, or of an index.")
@_table_arguments.source
@click.argument("table")
@click.option("--start", metavar="KEY", help="Begin at this key.")
@click.option("--stop", metavar="KEY", help="End before this key.")
@click.option("--prefix", metavar="KEY", help="Only keys that begin with this text, or with these items of a tuple.")
@click.option("--after", metavar="KEY", help="Continue after this key, the last one of the previous page.")
@click.option("--reverse", is_flag=True, help="Begin with the highest key.")
@_index
@_part
@_paging.limit_option
@_reads
def _scan(
    source: str,
    table: str,
    index: str | None,
    part: Sequence[str],
    reverse: bool,
    limit: int,
    snapshot_only: bool,
    timeout: float,
    output: str | None,
    **bounds: str | None,
) -> None:
    """Show the rows of TABLE in the order of their keys.

    With --index, they are in the order of that index, and --start, --stop and --prefix take whole values of its fields.

    A cluster answers in pages, and may change between them. For one consistent state, use `table export`.

    \b
    Examples:
      raftify_cli table scan users --start a --stop n
      raftify_cli table scan orders --prefix ann --reverse --limit 10
      raftify_cli table scan orders --index status --prefix open
      raftify_cli table scan ./logs/node-1 users --limit 0 | jq '.[].value.email'
    """
    needed = limit + 1 if limit else sys.maxsize
    with _table_sources.opened(source, timeout, snapshot_only, table) as state:
        field = state.table(table)
        if index is None:
            rows = state.rows(field, *_key_range(field, reverse=reverse, **bounds), reverse=reverse, limit=needed)
        else:
            rows = _IndexLookup(state, field, index).scan(reverse=reverse, limit=needed, **bounds)

        rows = _in_part(rows, field, part)
        last = _print_rows(field, islice(rows, limit or None), output)
        if next(rows, None) is None:
            return

    can_continue = index is None and len(part) == len(field.part_keys)
    advice = f"continue with --after {as_word(last['key'])}" if can_continue else "raise --limit, or narrow the range"
    _render.line(f"there are more; {advice}", err=True)


def _print_rows(table: StoredField, rows: Iterable[Row], output: str | None) -> dict[str, Any]:
    """Returns the last one."""
    last: dict[str, Any] = {}

    def shown() -> Iterator[dict[str, Any]]:
        nonlocal last
        for row in rows:
            last = table.row_as_json(row)
            yield last

    if _render.wants_json(output):
        _render.print_json_array(batched(shown(), _ROWS_PER_PRINT))
    else:
        _table_output.print_rows(table, shown())
    return last


def _key_range(
    table: StoredField, *, reverse: bool, start: str | None, stop: str | None, prefix: str | None, after: str | None
) -> tuple[bytes, bytes | None]:
    """Returns the lowest encoded key to include, and the lowest to exclude."""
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


def _in_part(rows: Iterator[Row], table: StoredField, part: Sequence[str]) -> Iterator[Row]:
    if len(part) > len(table.part_keys):
        raise InvalidUsage(f"--at: {table.name} is within {len(table.part_keys)} dicts of parts; omit that option")
    keys = tuple(form.to_json(typed("--at", word, form.from_json)) for form, word in zip(table.part_keys, part))
    return (row for row in rows if row.at[: len(keys)] == keys)


class _IndexLookup:
    def __init__(self, state: Source, table: StoredField, names: str) -> None:
        if not isinstance(state, ClusterSource):
            raise InvalidUsage(
                "--index needs a running datastore, on a node that is not outvoted, because indexes are not stored; "
                "filter the output of `table export`"
            )
        self._cluster, self._table = state, table
        self._index = self._find(state.summary(table).indexes, [name.strip() for name in names.split(",")])

    def _find(self, indexes: Sequence[IndexInfo], names: list[str]) -> IndexInfo:
        for index in indexes:
            if index.fields == names:
                return index
        known = " or ".join(f"--index {','.join(index.fields)}" for index in indexes) or "the keys instead"
        raise InvalidUsage(f"{self._table.name} has no index on {', '.join(names)}; use {known}")

    def values(self, name: str, word: str, *, is_whole: bool = False) -> list[bytes]:
        """Encodes the values of the first fields. One alone needs no array."""
        forms = list(map(json_form, self._index.types))
        return typed(name, word, partial(self._encoded, forms, len(forms) if is_whole else 1))

    def _encoded(self, forms: list[JsonForm], at_least: int, value: Any) -> list[bytes]:
        is_single = not isinstance(value, list) or (len(forms) == 1 and forms[0].reads(value))
        values = [value] if is_single else value
        if not at_least <= len(values) <= len(forms):
            raise InvalidValue(f"expected an array with the values of {', '.join(self._index.fields)}")
        return [at(name, form.from_json, one) for name, form, one in zip(self._index.fields, forms, values)]

    def scan(self, *, reverse: bool, limit: int, after: str | None, **bounds: str | None) -> Iterator[Row]:
        if after is not None:
            raise InvalidUsage("--after takes a key, so it does not work with --index; use --start or --stop")
        values = {name: self.values(f"--{name}", word) for name, word in bounds.items() if word is not None}
        return self.rows(limit=limit, reverse=reverse, **values)

    def rows(self, *, limit: int, **options: Any) -> Iterator[Row]:
        scan = partial(self._cluster.admin.scan_index, self._table.name, self._index.fields, **options)
        return self._cluster.paged(scan, limit)


# ---- set and delete --------------------------------------------------------------------------------------------------


@table_group.command("set", short_help="Write one row of a datastore, or some of its fields.")
@_table_arguments.cluster
@click.argument("table")
@click.argument("key")
@click.argument("value", required=False)
@click.option(
    "--field",
    "assignments",
    multiple=True,
    metavar="NAME=VALUE",
    help="Instead of VALUE: change this field of an existing row, and keep the others. Can be repeated.",
)
@_options.online
def _set(
    source: str, table: str, key: str, value: str | None, assignments: Sequence[str], timeout: float, output: str | None
) -> None:
    """Write VALUE to the row of TABLE that has KEY, and show the row before and after.

    With --field, one command reads and changes the row, so no concurrent change to its other fields is lost. For a field
    of the class that is not a table, pass only its name and the value.

    Types, `Unique`, the quota and watches apply. Your validators and constraints do not, and neither does anything else
    that your commands would check or update. A row is rejected if the leader's `__post_init__` raises for it.

    \b
    Examples:
      raftify_cli table set users ann '{"name": "Ann", "email": "ann@example.org"}'
      raftify_cli table set users ann --field email=ann@example.org --field age=31
      raftify_cli table set next_id 1042
    """
    with _table_sources.writable(source, timeout) as cluster:
        field, admin = cluster.field(table), cluster.admin
        if not field.is_table:
            if value is not None or assignments:
                raise InvalidUsage(f"{table} is not a table, so it has no keys; pass only its new value")
            encoded, change = None, cluster.run(admin.set_field(table, typed("VALUE", key, field.value.from_json)))
        else:
            encoded = typed("KEY", key, field.key.from_json)
            change = _write_row(cluster, field, encoded, value, assignments)
    _print_change(field, encoded, change, output)


def _write_row(
    cluster: ClusterSource, table: StoredField, key: bytes, value: str | None, assignments: Sequence[str]
) -> RowChange:
    if (value is None) == (not assignments):
        raise InvalidUsage("pass either a whole row as VALUE, or --field NAME=VALUE for each field to change")
    if value is not None:
        return cluster.run(cluster.admin.set(table.name, key, typed("VALUE", value, table.value.from_json)))

    encoders = _field_encoders(cluster, table, key)
    fields = {}
    for assignment in assignments:
        name, separator, word = assignment.partition("=")
        if not separator or name not in encoders:
            raise InvalidUsage(f"--field {assignment}: expected NAME=VALUE, where NAME is one of {', '.join(encoders)}")
        if name in fields:
            raise InvalidUsage(f"--field {name} is given twice; remove one")
        fields[name] = typed(f"--field {name}", word, encoders[name])
    return cluster.run(cluster.admin.merge(table.name, key, fields))


def _field_encoders(cluster: ClusterSource, table: StoredField, key: bytes) -> dict[str, Callable[[Any], bytes]]:
    """In a tagged union, the stored row decides which type a field has."""
    records = table.records
    if len(records) > 1 and (data := cluster.run(cluster.admin.get(table.name, key))) is not None:
        shown = table.value.to_json(data)
        tags = list(shown.items()) if isinstance(shown, dict) else []
        records = [one for one in records if one.tag in tags] or records

    if not records:
        raise InvalidUsage(f"--field: the rows of {table.name} are {table.value_text}, without fields; pass a VALUE")
    return {field.name: json_form(field.type).from_json for record in records for field in record.fields}


@table_group.command("delete", short_help="Delete one row of a datastore.")
@_table_arguments.cluster
@click.argument("table")
@click.argument("key")
@_options.online
def _delete(source: str, table: str, key: str, timeout: float, output: str | None) -> None:
    """Delete the row of TABLE that has KEY, and show what it held. The exit code is 1 if there is none.

    Watches apply. Nothing that your commands would check or update does, such as a row that refers to this one.

    \b
    Example:
      raftify_cli table delete orders '["ann", 17]'
    """
    with _table_sources.writable(source, timeout) as cluster:
        field = cluster.table(table)
        encoded = typed("KEY", key, field.key.from_json)
        change = cluster.run(cluster.admin.delete(table, encoded))

    if change.before is None:
        wanted = json_line(field.key.to_json(encoded))
        raise CliError(f"{table} has no row with the key {wanted}, so nothing was deleted; find it with `table scan`")
    _print_change(field, encoded, change, output)


def _print_change(field: StoredField, key: bytes | None, change: RowChange, output: str | None) -> None:
    with _render.result_of_applied_command():
        shown = {} if key is None else {"key": field.key.to_json(key)}
        sides = {"before": change.before, "after": change.after}
        shown |= {side: field.value.to_json(data) for side, data in sides.items() if data is not None}
        if _render.wants_json(output):
            _render.print_json(shown)
            return

        name = field.name if key is None else row_name(field.name, shown["key"])
        before, after = shown.get("before", MISSING), shown.get("after", MISSING)
        _table_output.print_change(f"{name} {_outcome(change)}", before, after)


def _outcome(change: RowChange) -> str:
    if change.before is None:
        return "was inserted"
    if change.after is None:
        return "was deleted"
    return "is unchanged" if change.before == change.after else "was updated"


# ---- export and import -----------------------------------------------------------------------------------------------


@table_group.command("export", short_help="Write one consistent state as JSON Lines.")
@_table_arguments.source
@click.argument("tables", metavar="[TABLE]...", nargs=-1)
@click.option(
    "--file",
    default="-",
    metavar="FILE",
    callback=_arguments.path_or_stream,
    help="Write to this new file, which is created only once the export is complete. Default: stdout.",
)
@_snapshot_only
@_progress.option
@_options.timeout_with_help("Timeout for connecting to a cluster.")
@_options.json_option
def _export(source: str, tables: Sequence[str], file: str, snapshot_only: bool, timeout: float) -> None:
    """Write the rows of each TABLE as JSON Lines, from one consistent state. Without a TABLE, write all tables and the
    other fields of the class, but not the kit's parts and the alarms.

    A row is a line with "table", "key" and "value". Another field is a line with "field" and "value".

    For a cluster, this takes a temporary backup, so writes continue. TMPDIR needs room for two copies of the state.

    \b
    Examples:
      raftify_cli table export --file data.jsonl
      raftify_cli table export ./backup.raft users | jq -r .value.email
    """
    export(source, tables, file, timeout, snapshot_only)


@table_group.command("import", short_help="Write the lines of an export to a datastore.")
@_options.any_node
@click.argument("file", type=click.Path(), callback=_arguments.path_or_stream)
@click.option("--overwrite", is_flag=True, help="Import into tables that have rows. Rows with other keys stay.")
@click.option(
    "--resume",
    type=click.IntRange(min=0),
    metavar="LINE",
    help="Continue a failed import after this line, the last one that was committed.",
)
@_progress.option
@_options.changes
def _import(addr: str, file: str, **options: Any) -> None:
    """Write the rows and fields in FILE, as `table export` has written them, to a datastore. If FILE is -, read stdin.

    Every line is checked against the types before any is written. The rows are then written in batches, between the
    application's own commands, so an import is not a transaction. If it fails, it names the last committed line. A table
    that is not empty needs --overwrite or --resume.

    What the class lists in `retired=` is left out and reported, unless the cluster still stores it.

    Types, `Unique`, the quota and watches apply. Your validators and constraints do not.

    \b
    Examples:
      raftify_cli table import data.jsonl
      raftify_cli table export ./backup.raft users | raftify_cli table import - --overwrite
    """
    import_lines(addr, file, **options)


COMMANDS = (table_group,)
