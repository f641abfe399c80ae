"""`raftify_cli table import`: checks a whole file, and then writes its rows in batches."""

from collections.abc import Iterable, Mapping, Sequence
from functools import partial

from .._errors import Refused
from .._values.json.json_text import quoted
from . import _progress, _render, _table_input, _table_sources
from ._exit import CliError, ExitCode, InvalidUsage, code_of, one_line
from ._table_check import ImportCheck, Mode, alarms_in, field_values
from ._table_columns import Columns
from ._table_input import Input
from ._table_output import counted, progress_bar, rows_progress
from ._table_rows import ExportLines, Write, table_rows
from ._table_sources import ClusterSource
from ._table_spool import Batch, Spool, new_spool
from ._temporary import temporary_directory


def import_file(
    addr: str,
    file: str,
    *,
    table: str | None,
    key: str | None,
    renames: Sequence[str],
    ignored: Sequence[str],
    decimal: str | None,
    date_order: str | None,
    encoding: str,
    overwrite: bool,
    resume: int | None,
    dry_run: bool,
    timeout: float,
    output: str | None,
) -> None:
    if table is None and (key or renames or decimal or date_order):
        raise InvalidUsage(
            "--key, --rename, --decimal and --date-order describe the rows of one table; add --table TABLE"
        )

    # The directory is not used, but it makes SIGTERM and SIGHUP report the outcome as Ctrl-C does.
    with (
        _table_input.opened(file, encoding) as source,
        _table_sources.writable(addr, timeout) as cluster,
        temporary_directory(),
        new_spool(source.name) as spool,
    ):
        writes: Iterable[Write]
        if table is None:
            writes = ExportLines(source, cluster, ignored)
        else:
            key_columns = [name.strip() for name in key.split(",")] if key else []
            columns = Columns(cluster.table(table), key_columns, _renamed_columns(renames), ignored)
            writes = table_rows(source, table, columns, decimal, date_order)

        mode = Mode(table is None, overwrite, resume)
        check = ImportCheck(source, cluster, spool, mode)
        with _progress.polled(lambda: _checking(source, check)):
            check.run(writes)
        if not dry_run:
            _Upload(source, cluster, spool, check, mode).send()

    with _render.result_of_applied_command():
        _report(cluster, check, writes.retired if isinstance(writes, ExportLines) else {}, dry_run, output)


def _renamed_columns(renames: Sequence[str]) -> dict[str, str]:
    pairs = [one.rpartition("=") for one in renames]
    if not all(separator and field for _, separator, field in pairs):
        raise InvalidUsage("--rename: expected COLUMN=FIELD")
    return {column: field for column, _, field in pairs}


def _checking(source: Input, check: ImportCheck) -> str:
    share, rows = source.share_read(), counted(check.rows.total(), "row")
    return f"checking: {rows}" if share is None else f"checking {progress_bar(share)}, {rows}"


# ---- writing ---------------------------------------------------------------------------------------------------------


class _Upload:
    """Sends one command at a time, so the committed rows have no gaps, and other writes get their turn.

    The fields come first, so that a counter is never behind its rows. The alarms come last, so that they find theirs.
    """

    def __init__(self, source: Input, cluster: ClusterSource, spool: Spool, check: ImportCheck, mode: Mode) -> None:
        self._source, self._cluster, self._spool, self._check, self._mode = source, cluster, spool, check, mode
        self._committed_number = mode.resume or 0
        self._committed_rows = 0
        self._has_committed = False
        #: The position of the first row that is being sent.
        self._sending: int | None = None

    def send(self) -> None:
        total = self._check.rows.total()
        try:
            with _progress.polled(lambda: rows_progress("importing", self._committed_rows, total)):
                self._send_all()
        except KeyboardInterrupt:
            raise CliError(f"interrupted. {self._outcome(is_certain=False)}", ExitCode.INTERRUPTED) from None
        except SystemExit:
            _render.line(f"raftify_cli: terminated. {self._outcome(is_certain=False)}", err=True)
            raise
        except Exception as error:
            is_certain = isinstance(error, Refused) or getattr(error, "committed", None) is False
            where = f"{self._source.name}, {self._source.place(self._sending)}: " if self._sending else ""
            text = f"{where}{one_line(error).removesuffix('.')}. {self._outcome(is_certain=is_certain)}"
            raise CliError(text, code_of(error)) from error

    def _send_all(self) -> None:
        admin, run = self._cluster.admin, self._cluster.run
        for name, change in self._check.fields.items():
            run(admin.set_field(name, change.after or b"", restores=True))
            self._has_committed = True

        for batch in self._spool.batches(of_alarms=False):
            self._send_rows(batch)
        self._sending = None
        for batch in self._spool.batches(of_alarms=True):
            run(admin.set_alarms(alarms_in(batch)))
            self._has_committed = True

    def _send_rows(self, batch: Batch) -> None:
        upsert = partial(
            self._cluster.admin.upsert,
            batch.name,
            replaces=self._mode.replaces,
            restores=self._check.restores(batch.name),
            merges=batch.merges,
        )
        while batch.rows:
            self._sending = batch.numbers[0]
            count = self._cluster.run(upsert(batch.rows, sharing=self._spool.sharing(batch)))

            self._committed_number, self._has_committed = batch.numbers[count - 1], True
            self._committed_rows += count
            batch = batch.after(self._committed_number)

    def _outcome(self, *, is_certain: bool) -> str:
        if is_certain and not self._has_committed:
            return "Nothing was imported"
        number = self._committed_number
        last = f", up to {self._source.place(number)}" if self._committed_rows else ""
        doubt = "" if is_certain else ", and perhaps the next batch"
        step = "once that is fixed" if is_certain else "to continue"
        return (
            f"Stored {self._committed_rows:,} of {counted(self._check.rows.total(), 'row')}{last}{doubt}; {step}, "
            f"repeat the command with --resume {number}"
        )


# ---- reporting -------------------------------------------------------------------------------------------------------


def _report(
    cluster: ClusterSource, check: ImportCheck, retired: Mapping[str, int], dry_run: bool, output: str | None
) -> None:
    kept = {}
    for name, change in check.kept_fields.items():
        current, in_file = field_values(cluster, name, change)
        kept[name] = {"value": current, "in_file": in_file}
        _render.paragraph(
            f"warning: the datastore has rows, so {name} keeps its value {quoted(current)}, although the file has "
            f"{quoted(in_file)}; change it with `raftify_cli table set` if your commands need that",
            err=True,
        )

    if check.violations:
        count = counted(check.violations, "restored value")
        _render.paragraph(f"warning: {count} with a broken constraint, as in {check.first_violation}", err=True)
    if check.duplicates:
        count = counted(check.duplicates, "restored row")
        _render.paragraph(
            f"warning: {count} with a duplicate of a unique value, as in {check.first_duplicate}", err=True
        )
    if retired:
        left_out = ", ".join(f"{entry} ({counted(count, 'value')})" for entry, count in retired.items())
        _render.paragraph(f"note: not imported, because {cluster.class_name} has retired them: {left_out}", err=True)

    counts = [f"{counted(count, 'row')} into {table}" for table, count in check.rows.items()]
    counts += [f"the field {field}" for field in check.fields]
    counts += [counted(check.alarms, "alarm")] if check.alarms else []
    facts = {
        "rows": dict(check.rows),
        "fields": list(check.fields),
        "kept_fields": kept,
        "alarms": check.alarms,
        "violations": check.violations,
        "duplicates": check.duplicates,
        "retired": dict(retired),
    }
    _render.say(output, f"{'would import' if dry_run else 'imported'} {', '.join(counts) or 'nothing'}", facts)
