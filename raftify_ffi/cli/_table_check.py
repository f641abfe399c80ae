"""`ImportCheck`: the first pass of `raftify_cli table import`, which writes nothing to the cluster.

The leader checks each batch in a dry run, while the next one is read. Keys and unique values are compared at the end.
"""

import asyncio
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import starmap, zip_longest
from typing import Any, Final, NamedTuple

from msgspec import msgpack

from .._admin.table_admin import MAX_UPSERT_BYTES
from .._classes.admin_calls import UNSUPPORTED
from .._classes.timed import alarm_size
from .._datastore.admin.repairs import INVALID_ROW, MAX_UPSERTED_ROWS, Preview, RowChange
from .._errors import OLDER_RELEASE, ProposalTooLarge, Refused
from .._util.cancel_scope import cancel_all
from .._values.json.json_text import json_line, quoted
from . import _render
from ._exit import CliError, ExitCode, code_of, one_line
from ._table_arguments import as_word
from ._table_input import Input
from ._table_output import counted
from ._table_rows import ALARMS, Write
from ._table_sources import ClusterSource
from ._table_spool import Batch, Conflict, Spool

#: The leader rejects a row with these errors.
_ROW_ERRORS: Final = (Refused, ProposalTooLarge)
#: A batch may take several calls, which advance only between the reading of two batches.
_BATCHES_IN_FLIGHT: Final = 4
#: A suggested command has the placeholder `VALUE` instead of a value with more characters.
_MAX_WORD: Final = 200


class Mode(NamedTuple):
    is_export: bool
    overwrite: bool
    #: The last position that an earlier attempt has committed.
    resume: int | None

    @property
    def replaces(self) -> bool:
        return self.overwrite or self.resume is not None


class ImportCheck:
    def __init__(self, source: Input, cluster: ClusterSource, spool: Spool, mode: Mode) -> None:
        self._source, self._cluster, self._spool, self._mode = source, cluster, spool, mode
        self._skipped = mode.resume or 0
        #: The number of rows to write, by their table, and that of the alarms.
        self.rows: Counter[str] = Counter()
        self.alarms = 0
        #: The fields to write, and those that keep their value because the datastore is in use.
        self.fields: dict[str, RowChange] = {}
        self.kept_fields: dict[str, RowChange] = {}
        #: The number of restored values that break a constraint or `Unique`, and a description of the first of each.
        self.violations = self.duplicates = 0
        self.first_violation = self.first_duplicate = ""

        self._field_values: dict[str, tuple[int, bytes]] = {}
        self._adds_rows = False
        self._growth = 0.0
        self._room: int | None = None

    def restores(self, table: str) -> bool:
        """Whether its rows may keep the violations and duplicates that they had when they were exported."""
        is_empty = not self._cluster.summary(self._cluster.fields[table]).rows
        return self._mode.is_export and (is_empty or self._mode.resume is not None)

    def run(self, writes: Iterable[Write]) -> None:
        """Raises `CliError` for the first problem."""
        running: list[asyncio.Task[None]] = []
        try:
            for batch in self._batches(writes):
                running.append(self._cluster.start(self._check_batch(batch)))
                if len(running) == _BATCHES_IN_FLIGHT:
                    self._cluster.run(running.pop(0))
            for task in running:
                self._cluster.run(task)
        finally:
            self._cluster.run(cancel_all(running))

        if self._source.number < self._skipped:
            end = self._source.place(self._source.number)
            raise CliError(
                f"--resume {self._skipped}: {self._source.name} ends at {end}; pass the file whose import has failed",
                ExitCode.USAGE,
            )
        self._check_keys()
        for conflict in self._spool.conflicts(self._skipped):
            self._judge(conflict)
        self._check_fields()
        self._check_quota()

    # ---- reading -----------------------------------------------------------------------------------------------------

    def _batches(self, writes: Iterable[Write]) -> Iterator[Batch]:
        source, batch, size = self._source, Batch(ALARMS, [], []), 0
        replaces = self._mode.replaces
        for name, key, data, is_from_columns in writes:
            merges = replaces and is_from_columns
            is_full = len(batch.rows) == MAX_UPSERTED_ROWS or size + len(data) > MAX_UPSERT_BYTES
            if is_full or name != batch.name or merges != batch.merges:
                yield from [batch] if batch.rows else []
                batch, size = Batch(name, [], [], merges), 0
            batch.numbers.append(source.number)
            batch.rows.append((key, data))
            size += len(key) + len(data)
        yield from [batch] if batch.rows else []

    async def _check_batch(self, batch: Batch) -> None:
        self._spool.add_keys(batch)
        if batch.name == ALARMS:
            await self._check_alarms(batch)
        elif self._cluster.fields[batch.name].is_table:
            await self._check_rows(batch)
        else:
            self._field_values[batch.name] = batch.numbers[0], batch.rows[0][1]

    async def _check_alarms(self, batch: Batch) -> None:
        try:
            await self._cluster.admin.set_alarms(alarms_in(batch), dry_run=True)
        except Refused as error:
            advice = ", or pass --ignore alarms to discard them" if error.code == UNSUPPORTED else ""
            raise self._rejection(error, batch.numbers[0], advice) from error
        self._spool.add_rows(batch)
        self._growth += sum(map(alarm_size, alarms_in(batch)))
        self.alarms += len(batch.rows)

    async def _check_rows(self, batch: Batch) -> None:
        name = batch.name
        if self._cluster.summary(self._cluster.fields[name]).rows and not self._mode.replaces:
            raise CliError(
                f"{name} is not empty, so nothing was imported; pass --overwrite to update the rows that have the same "
                "keys, or --resume LINE to continue a failed import",
                ExitCode.REJECTED,
            )

        batch, restores = batch.after(self._skipped), self.restores(name)
        while batch.rows:
            try:
                preview = await self._cluster.admin.preview(name, batch.rows, restores=restores, merges=batch.merges)
            except _ROW_ERRORS as error:
                raise self._rejection(error, batch.numbers[0]) from error
            self._keep(batch.first(preview.count), preview)
            batch = batch.after(batch.numbers[preview.count - 1])

    def _keep(self, batch: Batch, preview: Preview) -> None:
        for position, data in preview.completed.items():
            batch.rows[position] = batch.rows[position][0], data
        self._spool.add_rows(batch)
        self._spool.add_claims(batch, preview.claims)

        self.rows[batch.name] += preview.count
        self._adds_rows |= preview.adds_rows
        self._growth, self._room = self._growth + preview.growth, preview.room
        for position, violation in preview.violations.items():
            self._note_violation(batch.numbers[position], violation)

    def _note_violation(self, number: int, violation: str) -> None:
        self.violations += 1
        self.first_violation = self.first_violation or f"{self._source.place(number)}: {violation}"

    def _rejection(self, error: Exception, number: int, advice: str = "") -> CliError:
        code = getattr(error, "code", None)
        if code == OLDER_RELEASE:
            return CliError(f"{one_line(error)} (nothing was imported)", ExitCode.REJECTED)
        return self._source.error(
            one_line(error) + advice, number, ExitCode.USAGE if code in (INVALID_ROW, UNSUPPORTED) else code_of(error)
        )

    # ---- comparing ---------------------------------------------------------------------------------------------------

    def _check_keys(self) -> None:
        if (repeated := self._spool.repeated_key()) is None:
            return

        field = self._cluster.fields.get(repeated.name)
        if field is None:
            what = f"the alarm {quoted(repeated.key.decode())}"
        else:
            what = f"the key {quoted(field.key.to_json(repeated.key))}" if field.is_table else f"the field {field.name}"
        total = f", and {repeated.total:,} rows repeat a key in all" if repeated.total > 1 else ""
        advice = "" if self._mode.is_export else ", or pass a --key that tells them apart"
        problem = f"{what} is also in {self._source.place(repeated.first)}{total}; keep one of each{advice}"
        raise self._source.error(problem, repeated.second)

    def _judge(self, conflict: Conflict) -> None:
        name, fields, number, other, rows = conflict
        if isinstance(other, bytes):
            key = json_line(self._cluster.fields[name].key.to_json(other))
            problem = f"the stored row {key} of {name} has the same {fields}, which must be unique; change one of them"
            raise self._source.error(problem, number, ExitCode.REJECTED)

        same = f"{self._source.place(other)} has the same {fields}"
        if not self.restores(name):
            raise self._source.error(f"{same}, which must be unique; change one of them", number)
        self.duplicates += rows
        self.first_duplicate = self.first_duplicate or f"{self._source.place(number)}: {same}"

    def _check_fields(self) -> None:
        """A field often counts the keys of a table, so an older value would make a command overwrite a row."""
        if not self._field_values:
            return
        is_in_use = any(field.rows for field in self._cluster.run(self._cluster.admin.listing()).fields)

        for name, (number, data) in self._field_values.items():
            try:
                change = self._cluster.run(self._cluster.admin.set_field(name, data, restores=True, dry_run=True))
            except _ROW_ERRORS as error:
                raise self._rejection(error, number) from error

            if not is_in_use:
                self.fields[name] = change
                self._check_constraints(number, name, data)
                self._growth += len(change.after or b"") - len(change.before or b"")
            elif change.before != change.after:
                self._check_counter(number, name, change)
                self.kept_fields[name] = change

    def _check_counter(self, number: int, name: str, change: RowChange) -> None:
        """A counter that is behind the file's would later reach the keys of the added rows."""
        current, in_file = field_values(self._cluster, name, change)
        if not (self._adds_rows and _is_ahead(in_file, current)):
            return

        if _is_ahead(current, in_file):  # the file's value would lower another counter
            step = f"`raftify_cli table set ADDR {name} VALUE` with the higher of each number"
        else:
            word = as_word(in_file)
            step = f"`raftify_cli table set ADDR {name} {word if len(word) <= _MAX_WORD else 'VALUE'}`"

        raise self._source.error(
            f"the datastore has rows, so {name} would keep its value {quoted(current)}, although the file has "
            f"{quoted(in_file)}. If it counts keys, a command would then overwrite an imported row; first run "
            f"{step}, or pass --ignore {name} to keep it",
            number,
            ExitCode.REJECTED,
        )

    def _check_constraints(self, number: int, name: str, data: bytes) -> None:
        try:
            self._cluster.run(self._cluster.admin.set_field(name, data, dry_run=True))
        except Refused as error:
            self._note_violation(number, one_line(error))

    def _check_quota(self) -> None:
        if self._room is not None and self._growth > self._room:
            raise CliError(
                f"{counted(self.rows.total(), 'row')} would add {_render.size_text(int(self._growth))} to the state, but "
                f"its quota has room for {_render.size_text(self._room)}, so nothing was imported; raise it with "
                "`raftify_cli quota set ADDR SIZE`, or import fewer rows",
                ExitCode.REJECTED,
            )


def field_values(cluster: ClusterSource, name: str, change: RowChange) -> tuple[Any, Any]:
    """Returns the stored value of a field and the file's, as JSON."""
    to_json = cluster.fields[name].value.to_json
    return to_json(change.before or b""), to_json(change.after or b"")


def _is_ahead(value: Any, other: Any) -> bool:
    """Whether a value has an int where the other has a lower one, or none."""
    if isinstance(value, dict):
        others = other if isinstance(other, dict) else {}
        return any(_is_ahead(item, others.get(name)) for name, item in value.items())
    if isinstance(value, list):
        return any(starmap(_is_ahead, zip_longest(value, other if isinstance(other, list) else [])))
    return type(value) is int and (type(other) is not int or value > other)


def alarms_in(batch: Batch) -> dict[str, float]:
    return {name.decode(): msgpack.decode(seconds) for name, seconds in batch.rows}
