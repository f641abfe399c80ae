"""`raftify_cli table import`: upserts the lines of an export.

It converts the whole input to a temporary file before it writes anything, so a malformed line changes nothing.

An export has everything that is stored, but a new cluster has only what its class declares. So an import leaves out what
the class lists in `retired=`, unless the cluster still stores that, and reports it.
"""

import json
import marshal
import tempfile
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import takewhile
from typing import IO, Any, Final, NamedTuple

from .._admin.stored_field import StoredField
from .._errors import Refused
from .._values.json.json_form import json_form
from .._values.json.json_text import InvalidValue, MalformedJson, UnknownField, at, parse_json
from . import _json_lines, _progress, _render, _table_sources
from ._exit import CliError, ExitCode, InvalidUsage, code_of, one_line
from ._table_output import counted, progress_bar
from ._table_sources import ClusterSource
from ._temporary import temporary_directory

#: How much is read ahead for one command. The client and the leader may take less.
_BATCH_ROWS: Final = 500
_BATCH_BYTES: Final = 256 << 10
_LINE_FORMS: Final = '{"table": …, "key": …, "value": …} or {"field": …, "value": …}'


class _Write(NamedTuple):
    """An encoded line."""

    line: int
    name: str
    #: None for a field that is not a table.
    key: bytes | None
    data: bytes


def import_lines(
    addr: str, file: str, *, overwrite: bool, resume: int | None, timeout: float, output: str | None
) -> None:
    name = "stdin" if file == "-" else file
    with (
        _json_lines.numbered_lines(file, name) as lines,
        _table_sources.writable(addr, timeout) as cluster,
        temporary_directory() as directory,
        tempfile.TemporaryFile(dir=directory) as spool,
    ):
        plan = _Plan(cluster, name, resume or 0)
        with _progress.polled(lambda: f"checking {name}: line {plan.last_line:,}"):
            plan.convert(lines, spool)

        if not overwrite and resume is None:
            _check_empty(cluster, plan.rows)
        _Upload(cluster, name, resume or 0).send(_spooled(spool, plan.count), plan.rows.total())

    counts = [f"{counted(count, 'row')} into {table}" for table, count in plan.rows.items()]
    counts += [f"the field {field}" for field in plan.fields]
    facts = {"rows": dict(plan.rows), "fields": list(plan.fields), "retired": dict(plan.retired)}
    with _render.result_of_applied_command():
        if plan.retired:
            left_out = ", ".join(f"{entry} ({counted(count, 'value')})" for entry, count in plan.retired.items())
            _render.paragraph(
                f"note: not imported, because {cluster.class_name} has retired them: {left_out}", err=True
            )
        _render.say(output, f"imported {', '.join(counts) or 'nothing'}", facts)


# ---- checking the input ----------------------------------------------------------------------------------------------


class _Plan:
    """Encodes the lines after `skipped`, and counts them."""

    def __init__(self, cluster: ClusterSource, name: str, skipped: int) -> None:
        self._cluster, self._name, self._skipped = cluster, name, skipped
        self.rows: Counter[str] = Counter()
        self.fields: dict[str, None] = {}
        #: The number of rows or values that are left out, by their entry of `retired=`.
        self.retired: Counter[str] = Counter()
        self.count = self.last_line = 0
        self._forms = {name: json_form(field.value_type, self._leaves_out) for name, field in cluster.fields.items()}

    def convert(self, lines: Iterable[tuple[int, str]], spool: IO[bytes]) -> None:
        for self.last_line, text in lines:
            if self.last_line > self._skipped and (write := self._checked(text)):
                self._add(write, spool)

        if self.last_line < self._skipped:
            raise InvalidUsage(
                f"--resume {self._skipped}: {self._name} ends at line {self.last_line}; pass the file whose import has failed"
            )

    def _add(self, write: _Write, spool: IO[bytes]) -> None:
        try:
            marshal.dump(tuple(write), spool)
        except OSError as error:
            raise CliError(
                f"cannot keep a temporary copy of {self._name}: {error.strerror}; nothing was imported. Set TMPDIR to a "
                "directory with more free space"
            ) from error

        self.count += 1
        if write.key is None:
            self.fields[write.name] = None
        else:
            self.rows[write.name] += 1

    def _checked(self, text: str) -> _Write | None:
        try:
            if text.startswith("["):
                raise InvalidValue("expected an object on each line; to split an array into lines, use `jq -c '.[]'`")
            return self._encoded(parse_json(text))
        except MalformedJson as error:
            problem = f"{error.reason}; each line must be {_LINE_FORMS}"
        except UnknownField as error:
            problem = _with_path(error) + (f". {_advice_for_unknown(error.entry)}" if error.entry else "")
        except InvalidValue as error:
            problem = _with_path(error)
        except InvalidUsage as error:  # the cluster has no such table or field
            problem = error.message
        raise InvalidUsage(f"{self._name}, line {self.last_line}: {problem} (nothing was imported)")

    def _encoded(self, line: Any) -> _Write | None:
        """Returns None for a line of a retired table or field."""
        names = (line if isinstance(line, dict) else {}).keys()
        if names == {"table", "key", "value"}:
            name = str(line["table"])
        elif names == {"field", "value"}:
            name = str(line["field"])
        else:
            raise InvalidValue(f"expected {_LINE_FORMS}, but it has {', '.join(names) or 'no keys'}")

        if name not in self._cluster.fields and name.isidentifier() and self._leaves_out(name):
            return None
        field = self._field(name)
        if field.is_table != ("table" in line):
            actual = "a table" if field.is_table else "not a table"
            raise InvalidValue(f"{field.name} is {actual} in this cluster; remove the line, or correct the name")

        key = at("key", field.key.from_json, line["key"]) if field.is_table else None
        return _Write(self.last_line, field.name, key, at("value", self._forms[name].from_json, line["value"]))

    def _field(self, name: str) -> StoredField:
        try:
            return self._cluster.field(name)
        except InvalidUsage as error:
            separator = "" if error.message.endswith("?") else "."
            raise InvalidUsage(f"{error.message}{separator} {_advice_for_unknown(name)}") from None

    def _leaves_out(self, entry: str) -> bool:
        """Called for each value that the cluster has no place for."""
        if entry not in self._cluster.retired:
            return False
        self.retired[entry] += 1
        return True


def _advice_for_unknown(entry: str) -> str:
    return (
        f"If your class no longer has it, add {json.dumps(entry, ensure_ascii=False)} to its `retired=` to leave it out, "
        "or import into a release that declares it"
    )


def _with_path(error: InvalidValue) -> str:
    return f"{error.path.removeprefix('.')}: {error.reason}" if error.path else error.reason


def _spooled(spool: IO[bytes], count: int) -> Iterator[_Write]:
    spool.seek(0)
    return (_Write(*marshal.load(spool)) for _ in range(count))


def _check_empty(cluster: ClusterSource, tables: Iterable[str]) -> None:
    for name in tables:
        if any(cluster.rows(cluster.table(name), b"", None, reverse=False, limit=1)):
            raise CliError(
                f"{name} is not empty, so nothing was imported; pass --overwrite to replace the rows that have the same "
                "keys, or --resume LINE to continue a failed import",
                ExitCode.REJECTED,
            )


# ---- writing ---------------------------------------------------------------------------------------------------------


class _Upload:
    """Sends one command at a time, so the committed lines have no gaps, and other writes get their turn."""

    def __init__(self, cluster: ClusterSource, name: str, committed_line: int) -> None:
        self._cluster, self._name = cluster, name
        self._committed_line = committed_line
        self._committed_rows = 0
        self._pending: list[_Write] = []

    def send(self, writes: Iterator[_Write], total_rows: int) -> None:
        try:
            with _progress.polled(lambda: progress_bar("importing", self._committed_rows, total_rows)):
                while self._read_ahead(writes):
                    self._commit_some()
        except KeyboardInterrupt:
            raise CliError(f"interrupted. {self._outcome(is_certain=False)}", ExitCode.INTERRUPTED) from None
        except SystemExit:
            _render.line(f"raftify_cli: terminated. {self._outcome(is_certain=False)}", err=True)
            raise
        except Exception as error:
            is_certain = isinstance(error, Refused) or getattr(error, "committed", None) is False
            where = f"{self._name}, line {self._pending[0].line}: " if self._pending else ""
            text = f"{where}{one_line(error).removesuffix('.')}. {self._outcome(is_certain=is_certain)}"
            raise CliError(text, code_of(error)) from error

    def _read_ahead(self, writes: Iterator[_Write]) -> bool:
        """Returns whether anything is left to send."""
        size = sum(len(one.data) for one in self._pending)
        while len(self._pending) < _BATCH_ROWS and size < _BATCH_BYTES and (write := next(writes, None)):
            self._pending.append(write)
            size += len(write.data)
        return bool(self._pending)

    def _commit_some(self) -> None:
        first, admin = self._pending[0], self._cluster.admin
        if first.key is None:
            self._cluster.run(admin.set_field(first.name, first.data))
            count = 1
        else:
            same_table = takewhile(lambda one: one.name == first.name, self._pending)
            count = self._cluster.run(admin.upsert(first.name, [(one.key or b"", one.data) for one in same_table]))
            self._committed_rows += count

        self._committed_line = self._pending[count - 1].line
        del self._pending[:count]

    def _outcome(self, *, is_certain: bool) -> str:
        line = self._committed_line
        known = f"The last committed line is {line}" if line else "No line is known to be committed"
        doubt = "" if is_certain else ", and the next batch may be committed too"
        if is_certain and not line:
            return "Nothing was imported"
        return f"{known}{doubt}; to continue, repeat the command with --resume {line}"
