"""`raftify_cli table`: shows, exports and repairs the tables of a class, without the application's code."""

import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import batched, islice
from typing import Any, Final

import click
from click.core import ParameterSource

from .._admin.stored_field import Row, StoredField
from .._datastore.admin.repairs import RowChange
from .._values.json.json_form import json_form
from .._values.json.json_text import json_line
from . import _arguments, _options, _paging, _progress, _render, _table_arguments, _table_output, _table_sources
from ._exit import CliError, InvalidUsage
from ._table_arguments import TableCommand, as_word, typed
from ._table_export import export
from ._table_import import import_file
from ._table_output import MISSING, row_name
from ._table_scan import Bounds, Filter, IndexLookup, key_range, named_index
from ._table_sources import ClusterSource, Source

#: The number of rows that are held in memory while JSON is printed.
_ROWS_PER_PRINT: Final = 1000

_snapshot_only = click.option(
    "--snapshot-only", is_flag=True, help="For a node's directory: read its snapshot, and ignore the log after it."
)
_reads = _options.combined(_snapshot_only, _progress.option, _options.online)
_dry_run = click.option("--dry-run", is_flag=True, help="Let the leader check everything, but write nothing.")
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
        rows = IndexLookup(state, table, named_index(state, table, index), Filter(table, ())).rows_with(key)
        wanted = f"{index} = {key}"

    found = list(islice(_in_part(rows, table, part), 2))
    if not found:
        raise CliError(f"{table.name} has no row with {wanted}; list its rows with `table scan`")
    if len(found) > 1:
        raise CliError(f"{table.name} has several rows with {wanted}; list them with `table scan --where`")
    return found[0]


@table_group.command("scan", short_help="Show rows in the order of their keys, or of an index.")
@_table_arguments.source
@click.argument("table")
@click.option(
    "--where", "conditions", multiple=True, metavar="FIELD=VALUE", help="Only rows with this value. Can be repeated."
)
@click.option("--start", metavar="KEY", help="Begin at this key.")
@click.option("--stop", metavar="KEY", help="End before this key.")
@click.option("--prefix", metavar="KEY", help="Only keys that begin with this text, or with these items of a tuple.")
@click.option("--after", metavar="KEY", help="Continue after this row, as the previous page has advised.")
@click.option("--reverse", is_flag=True, help="Begin with the highest key.")
@_index
@_part
@_paging.limit_option
@_reads
def _scan(
    source: str,
    table: str,
    conditions: Sequence[str],
    index: str | None,
    part: Sequence[str],
    reverse: bool,
    limit: int,
    snapshot_only: bool,
    timeout: float,
    output: str | None,
    **words: str | None,
) -> None:
    """Show the rows of TABLE in the order of their keys.

    With --index, they are in the order of that index, and --start, --stop and --prefix take the values of its fields. A
    text is a prefix of the first field, and an array has whole values.

    --where uses an index that begins with its fields, unless you give a range of keys. The rows are then in its order.

    A cluster answers in pages, and may change between them. For one consistent state, use `table export`.

    \b
    Examples:
      raftify_cli table scan users --start a --stop n
      raftify_cli table scan orders --prefix ann --reverse --limit 10
      raftify_cli table scan orders --where status=open --where address.city=Oslo
      raftify_cli table scan users --index email --prefix ann
      raftify_cli table scan ./logs/node-1 users --limit 0 | jq '.[].value.email'
    """
    bounds = Bounds(**words)
    with _table_sources.opened(source, timeout, snapshot_only, table) as state:
        field = state.table(table)
        where = Filter(field, conditions)
        lookup = _lookup_for(state, field, index, where, bounds)

        needed = limit + 1 if limit and not conditions else sys.maxsize
        if lookup is None:
            rows = state.rows(field, *key_range(field, bounds, reverse=reverse), reverse=reverse, limit=needed)
        else:
            rows = lookup.scan(bounds, reverse=reverse, limit=needed)

        rows = filter(where.matches, _in_part(rows, field, part))
        last = _print_rows(field, islice(rows, limit or None), output)
        if next(rows, None) is None:
            return

    position = as_word(last["key"] if lookup is None else lookup.position_of(last))
    advice = f"continue with --after {position}" if len(part) == len(field.part_keys) else "raise --limit, or add --at"
    _render.line(f"there are more; {advice}", err=True)


def _lookup_for(
    state: Source, table: StoredField, index: str | None, where: Filter, bounds: Bounds
) -> IndexLookup | None:
    """Returns None for a scan by key."""
    if index is not None:
        return IndexLookup(state, table, named_index(state, table, index), where)

    has_key_range = any(word is not None for word in (bounds.start, bounds.stop, bounds.prefix))
    if has_key_range or not isinstance(state, ClusterSource):
        return None
    best = where.best_index(state.summary(table).indexes)
    return None if best is None else IndexLookup(state, table, best, where)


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


def _in_part(rows: Iterator[Row], table: StoredField, part: Sequence[str]) -> Iterator[Row]:
    if len(part) > len(table.part_keys):
        raise InvalidUsage(f"--at: {table.name} is within {len(table.part_keys)} dicts of parts; omit that option")
    keys = tuple(form.to_json(typed("--at", word, form.from_json)) for form, word in zip(table.part_keys, part))
    return (row for row in rows if row.at[: len(keys)] == keys)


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
@_dry_run
@_options.online
def _set(
    source: str,
    table: str,
    key: str,
    value: str | None,
    assignments: Sequence[str],
    dry_run: bool,
    timeout: float,
    output: str | None,
) -> None:
    """Write VALUE to the row of TABLE that has KEY, and show the row before and after.

    With --field, one command reads and changes the row, so no concurrent change to its other fields is lost. For a field
    of the class that is not a table, pass only its name and the value.

    The leader fills in the defaults of its class. Types, constraints, `Unique`, the quota and watches apply, and
    `__post_init__` can reject the row. Your validators do not run, nor anything else that your commands would do.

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
            data = typed("VALUE", key, field.value.from_json)
            encoded, change = None, cluster.run(admin.set_field(table, data, dry_run=dry_run))
        else:
            encoded = typed("KEY", key, field.key.from_json)
            change = _write_row(cluster, field, encoded, value, assignments, dry_run=dry_run)
    _print_change(field, encoded, change, output, dry_run=dry_run)


def _write_row(
    cluster: ClusterSource,
    table: StoredField,
    key: bytes,
    value: str | None,
    assignments: Sequence[str],
    *,
    dry_run: bool,
) -> RowChange:
    if (value is None) == (not assignments):
        raise InvalidUsage("pass either a whole row as VALUE, or --field NAME=VALUE for each field to change")
    if value is not None:
        row = typed("VALUE", value, table.value.from_json)
        return cluster.run(cluster.admin.set(table.name, key, row, dry_run=dry_run))

    encoders = _field_encoders(cluster, table, key)
    fields = {}
    for assignment in assignments:
        name, separator, word = assignment.partition("=")
        if not separator or name not in encoders:
            raise InvalidUsage(
                f"--field {name if separator else '…'}: expected NAME=VALUE, where NAME is one of {', '.join(encoders)}"
            )
        if name in fields:
            raise InvalidUsage(f"--field {name} is given twice; remove one")
        fields[name] = typed(f"--field {name}", word, encoders[name])
    return cluster.run(cluster.admin.merge(table.name, key, fields, dry_run=dry_run))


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


def _print_change(
    field: StoredField, key: bytes | None, change: RowChange, output: str | None, *, dry_run: bool = False
) -> None:
    with _render.result_of_applied_command():
        shown = {} if key is None else {"key": field.key.to_json(key)}
        sides = {"before": change.before, "after": change.after}
        shown |= {side: field.value.to_json(data) for side, data in sides.items() if data is not None}
        if _render.wants_json(output):
            _render.print_json(shown)
            return

        name = field.name if key is None else row_name(field.name, shown["key"])
        before, after = shown.get("before", MISSING), shown.get("after", MISSING)
        _table_output.print_change(f"{name} {_outcome(change, 'would be' if dry_run else 'was')}", before, after)


def _outcome(change: RowChange, verb: str) -> str:
    if change.before is None:
        return f"{verb} inserted"
    if change.after is None:
        return f"{verb} deleted"
    return "is unchanged" if change.before == change.after else f"{verb} updated"


# ---- export and import -----------------------------------------------------------------------------------------------


@table_group.command("export", short_help="Write one consistent state as JSON Lines, or a table as CSV.")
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
@click.option(
    "-o",
    "--output",
    type=click.Choice(["json", "csv"]),
    default="json",
    help="Output format. Default: JSON Lines, or CSV if FILE ends with .csv.",
)
def _export(source: str, tables: Sequence[str], file: str, snapshot_only: bool, timeout: float, output: str) -> None:
    """Write the rows of each TABLE as JSON Lines, from one consistent state. Without a TABLE, write all tables, the other
    fields of the class, and a datastore's alarms. The kit and its jobs are left out, and a note says so.

    A row is a line with "table", "key" and "value". Another field has "field" and "value", and an alarm has "alarm" and
    the remaining "seconds".

    CSV has one table, with a column for the key and for each field. Text that a spreadsheet could take for a formula gets
    an apostrophe, which `table import` removes.

    For a cluster, this takes a temporary backup, so writes continue. TMPDIR needs room for two copies of the state.

    \b
    Examples:
      raftify_cli table export --file data.jsonl
      raftify_cli table export users --file users.csv
      raftify_cli table export ./backup.raft users | jq -r .value.email
    """
    is_default = click.get_current_context().get_parameter_source("output") is ParameterSource.DEFAULT
    as_csv = file.lower().endswith(".csv") if is_default else output == "csv"
    export(source, tables, file, timeout, snapshot_only=snapshot_only, as_csv=as_csv)


@table_group.command("import", short_help="Load CSV, JSON or an export into a datastore.")
@_options.any_node
@click.argument("file", type=click.Path(), callback=_arguments.path_or_stream)
@click.option("--table", metavar="TABLE", help="Load the rows of FILE into this table. Omit it for an export.")
@click.option(
    "--key", metavar="COLUMN,...", help="The column with the key, or one for each item of a tuple. Default: key."
)
@click.option(
    "--rename", "renames", multiple=True, metavar="COLUMN=FIELD", help="Store a column in this field. Can be repeated."
)
@click.option(
    "--ignore",
    "ignored",
    multiple=True,
    metavar="NAME",
    help="Discard this column. For an export: this table or field, or `alarms`. Can be repeated.",
)
@click.option("--decimal", type=click.Choice([".", ","]), help="The decimal mark, for numbers such as 1,234.")
@click.option("--date-order", type=click.Choice(["dmy", "mdy"]), help="The order in dates such as 01/02/2027.")
@click.option("--encoding", default="utf-8-sig", metavar="NAME", help="Such as cp1252 or utf-16. Default: UTF-8.")
@click.option("--overwrite", is_flag=True, help="Import into tables that have rows. Rows with other keys stay.")
@click.option(
    "--resume",
    type=click.IntRange(min=0),
    metavar="LINE",
    help="Continue a failed import after this line, or this item of a JSON array.",
)
@_dry_run
@_progress.option
@_options.changes
def _import(addr: str, file: str, **options: Any) -> None:
    """Load FILE into a datastore. If FILE is -, read stdin.

    With --table, FILE is CSV with a header, a JSON array of objects, or JSON Lines. Each column belongs to the field of
    that name, in any letter case, and the field's type says how to read it. A field without a column gets its default in
    a new row, and keeps its value in an existing one.

    Without --table, FILE is the output of `table export`. Empty tables get its rows as they were, even those that break a
    constraint or `Unique`. The other fields of the class are set only if no table has rows.

    Types, constraints, repeated keys, `Unique` and the quota are checked for the whole file before anything is written.
    Your validators do not run. The rows are then written in batches, between the application's own commands, so an import
    is not a transaction. If it fails, it says how to continue.

    \b
    Examples:
      raftify_cli table import users.csv --table users --key email
      raftify_cli table import data.jsonl
      raftify_cli table export ./backup.raft users | raftify_cli table import - --overwrite
    """
    import_file(addr, file, **options)


COMMANDS = (table_group,)
