"""Writes SQL dumps, and imports dumps and SQLite database files in chunks."""

import contextlib
import io
import sqlite3
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice, pairwise
from typing import Any, Final

from rich.console import Console
from rich.progress import Progress

from .._errors import InvalidArgument, ProposalTooLarge, RaftError, Refused
from .._sql.client.blocking_sessions import BlockingSession
from .._sql.client.scripts import check_comments, located_statements, naming_lines
from .._sql.dumps import Query, TableRows, bytes_of, dump_steps, is_invalid_text, literal, schema_of, with_valid_strings
from .._sql.format import Rows
from .._sql.syntax import Kind, classify
from .._sql.tokens import quoted, words_of
from . import _render
from ._exit import CliError, ExitCode, code_of, one_line, outcome_hint
from ._python_dump import is_python_dump
from ._sql_database_file import open_database
from ._sql_source import DUMP_HEADER, Source

_NO_FOREIGN_KEYS: Final = "PRAGMA foreign_keys=OFF;"
#: The size of one transaction of an import.
CHUNK_BYTES: Final = 512 << 10
#: The approximate cost of a value in a chunk, in addition to its length.
_VALUE_BYTES: Final = 9
_PAGE_ROWS: Final = 5000
_FIRST_WORDS: Final = frozenset(
    (
        *("ALTER", "ANALYZE", "ATTACH", "BEGIN", "COMMIT", "CREATE", "DELETE", "DETACH", "DROP", "END", "EXPLAIN"),
        *("INSERT", "PRAGMA", "REINDEX", "RELEASE", "REPLACE", "ROLLBACK", "SAVEPOINT", "SELECT", "UPDATE", "VACUUM"),
        *("VALUES", "WITH"),
    )
)
#: Virtual tables come first, because they drop the tables that store them.
_TABLES_AND_VIEWS: Final = "SELECT type, name FROM sqlite_master WHERE type IN ('table', 'view') ORDER BY rootpage > 0"

Located = list[tuple[int, str]]


@contextlib.contextmanager
def opened(path: str) -> Iterator[Source]:
    """Opens a file, or stdin for `-`."""
    if path == "-":
        with contextlib.closing(Source(sys.stdin.buffer if sys.stdin else io.BytesIO(), "stdin")) as source:
            yield source
        return
    try:
        stream = open(path, "rb")  # noqa: SIM115
    except OSError as error:
        raise CliError(f"{path}: {error.strerror}; pass a readable file", ExitCode.USAGE) from None
    with stream, contextlib.closing(Source(stream, path)) as source:
        yield source


def is_loadable(source: Source, max_pause_s: float | None = None) -> bool:
    """Returns whether the input is a database or a dump, rather than a script.

    That can take reading all of it. Raises `TimeoutError` if it pauses for longer than `max_pause_s` before that is clear.
    """
    if source.is_dump or source.is_database:
        return True
    if not source.starts_as_python_dump:
        return False

    with source.previewed(max_pause_s), contextlib.suppress(InvalidArgument):  # running the script reports it
        blocks = _blocks(source.lines(), block_bytes=0)  # so reading stops at the first statement of another form
        return is_python_dump(sql for text, _ in blocks for _, sql in located(text, 0))
    return False


def is_complete(text: str) -> bool:
    """Returns whether the text ends with a whole statement. Invalid characters are reported later."""
    return sqlite3.complete_statement(text.replace("\0", " ").encode(errors="replace").decode())


def located(text: str, lines_before: int) -> Located:
    """Splits a part of a script, and numbers the lines as in the whole."""
    try:
        check_comments(text)
        return [(lines_before + line, sql) for line, sql in located_statements(text)]
    except InvalidArgument:
        if not lines_before:
            raise
        return located("\n" * lines_before + text, 0)  # raises again, with the right line


def _query_of(session: BlockingSession) -> Query:
    return lambda sql: session.call(lambda it: it.execute(sql))


def _is_empty(session: BlockingSession) -> bool:
    return all(name.startswith("sqlite_") for _, name, _, _ in schema_of(_query_of(session)))


def _warn(text: str) -> None:
    _render.line(f"warning: {text}", err=True)


def _parameters(values: Sequence[Any]) -> tuple[list[str], list[Any]]:
    """Returns a placeholder and a parameter for each value. The plus sign removes the affinity of the cast."""
    marks = ["+CAST(? AS TEXT)" if is_invalid_text(value) else "?" for value in values]
    return marks, [value if mark == "?" else bytes_of(value) for mark, value in zip(marks, values, strict=True)]


def _commit(session: BlockingSession, statements: list[Any]) -> list[Rows]:
    return session.call(lambda it: it.db.transaction(statements, timeout=it.settings.statement_timeout))


# ---- importing -------------------------------------------------------------------------------------------------------


def load(session: BlockingSession, source: Source) -> int:
    """Loads a dump or a database file, and returns the number of changed rows.

    A dump is one transaction if it is small or the database has tables. Otherwise it is imported in chunks.
    """
    if source.is_database:
        return import_source(session, source)
    lines, head, size = source.lines(), [], 0
    for line in lines:
        head.append(line)
        if (size := size + len(line)) > CHUNK_BYTES:
            break
    if size > CHUNK_BYTES and _is_empty(session):
        return _import_dump(session, source, chain(head, lines))
    statements = list(_committed(_statements(source, chain(head, lines))))
    if source.starts_as_python_dump:
        statements.insert(0, (1, _NO_FOREIGN_KEYS))
    try:
        with naming_lines(statements):
            return sum(rows.rowcount for rows in _commit(session, [sql for _, sql in statements]))
    except ProposalTooLarge:
        if not source.starts_as_python_dump:
            raise
    return _load_by_statement(session, statements)


def _load_by_statement(session: BlockingSession, statements: Located) -> int:
    """Runs a dump as the shell runs a script. That is slow, but its transaction need not fit in one command."""
    query = _query_of(session)
    [(foreign_keys,)] = query("PRAGMA foreign_keys")
    changed = 0
    try:
        for line, sql in statements:
            try:
                changed += max(0, session.call(lambda it: it.execute(sql)).rowcount)  # noqa: B023
            except RaftError as error:
                raise CliError(f"{one_line(error)}{outcome_hint(error)} (line {line})", code_of(error)) from error
    finally:
        session.call(lambda it: it.rollback())
        query(f"PRAGMA foreign_keys={foreign_keys}")
    return changed


def import_source(session: BlockingSession, source: Source) -> int:
    """Imports a dump or a database file into an empty database, and returns the number of changed rows."""
    if not _is_empty(session):
        raise CliError(
            "the database already has tables, and an import needs an empty one; drop them, or use a new cluster",
            ExitCode.REJECTED,
        )
    if source.is_database:
        return _import_database(session, source)
    return _import_dump(session, source, source.lines())


class Import:
    """An import in several transactions."""

    def __init__(self, session: BlockingSession, progress: Progress, total: int | None) -> None:
        self._session, self._progress = session, progress
        self.task = progress.add_task("Importing", total=total)
        self.has_committed = False
        #: The types and names of what it has created. Other clients may create tables meanwhile.
        self._created: set[tuple[Any, ...]] = set()

    def commit(self, statements: list[Any], amount: int, lines: Iterable[int] = ()) -> int:
        """Commits a chunk, advances the progress bar by `amount`, and returns the number of changed rows."""
        numbered = [(line, "") for line in lines]
        with naming_lines([*numbered[:1] * 2, *numbered]):
            _, before, *results, after = _commit(
                self._session, [_NO_FOREIGN_KEYS, _TABLES_AND_VIEWS, *statements, _TABLES_AND_VIEWS]
            )
        self._created |= set(after) - set(before)
        self.has_committed = True
        self._progress.advance(self.task, amount)
        return sum(rows.rowcount for rows in results)

    @property
    def has_created(self) -> bool:
        return bool(self._created)

    def undo(self) -> None:
        """Drops the tables and views that it has created."""
        drops = [
            f"DROP {kind} IF EXISTS {quoted(name)}"
            for kind, name in _query_of(self._session)(_TABLES_AND_VIEWS)
            if (kind, name) in self._created and not name.startswith("sqlite_")
        ]
        _commit(self._session, [_NO_FOREIGN_KEYS, *drops, "SELECT 1"])


@contextlib.contextmanager
def _importing(session: BlockingSession, total: int | None) -> Iterator[Import]:
    """Shows a progress bar on a terminal, and undoes an import that fails."""
    advice = "the import is incomplete, so drop its tables or use a new cluster before you retry"
    progress = Progress(console=Console(stderr=True), disable=not sys.stderr.isatty())
    running = Import(session, progress, total)
    try:
        with progress:
            yield running
            progress.update(running.task, total=1, completed=1)
    except KeyboardInterrupt:
        raise CliError(f"interrupted; {advice}", ExitCode.INTERRUPTED) from None
    except (RaftError, CliError) as error:
        if not running.has_committed:
            raise
        code = error.code if isinstance(error, CliError) else code_of(error)
        cause = error.__cause__ if isinstance(error, CliError) else error
        if not isinstance(cause, RaftError) or isinstance(cause, InvalidArgument) or cause.committed is False:
            with contextlib.suppress(RaftError):
                running.undo()
                advice = "the import was undone"
        raise CliError(f"{one_line(error)}; {advice}", code) from error
    if not running.has_created:
        _warn("the input has no tables; check its path, because sqlite3 takes a missing file for an empty database")


def _checked_as_sql(lines: Iterable[str]) -> Iterator[str]:
    """Yields the lines, but rejects another kind of text, such as CSV, before all of it is read."""
    lines = iter(lines)
    head = list(islice(lines, _PAGE_ROWS))
    words = list(islice(words_of("".join(head)), 2))
    if not words and len(head) < _PAGE_ROWS:
        raise CliError(
            "the input is empty, so nothing was imported; check the file, or the command that writes to the pipe",
            ExitCode.REJECTED,
        )
    if words and (words[0] not in _FIRST_WORDS or words[1:] == [","]):
        raise CliError(
            "the file is neither SQL nor an SQLite database, because it does not begin with a statement; load other "
            "formats, such as CSV, into a database with the sqlite3 shell, and import that",
            ExitCode.REJECTED,
        )
    return chain(head, lines)


def _blocks(lines: Iterable[str], block_bytes: int = CHUNK_BYTES) -> Iterator[tuple[str, int]]:
    """Splits a script of any size between statements. Yields each block, and the lines before it."""
    block: list[str] = []
    size, limit, lines_before = 0, block_bytes, 0
    for line in lines:
        block.append(line)
        size += len(line)
        if size >= limit and line.endswith((";\n", ";\r\n")):
            if not is_complete(text := "".join(block)):
                limit = size + size // 8
                continue
            yield text, lines_before
            block, size, limit, lines_before = [], 0, block_bytes, lines_before + len(block)
    yield "".join(block), lines_before


def _statements(source: Source, lines: Iterable[str]) -> Iterator[tuple[int, str]]:
    """Yields the statements of a script.

    A dump has its database's text byte for byte. Any other script that is not UTF-8 was saved in another encoding.
    """
    has_warned = False
    for text, lines_before in _blocks(lines):
        if source.is_dump and is_invalid_text(text) and not has_warned:
            has_warned = True
            first = next(at for at, line in enumerate(text.split("\n"), lines_before + 1) if is_invalid_text(line))
            _warn(
                f"the dump has text that is not valid UTF-8, first in line {first}, and its bytes are kept. If an editor "
                "has saved the dump in another encoding, convert it with iconv, and import it again"
            )
        yield from located(with_valid_strings(text) if source.is_dump else text, lines_before)


def _committed(statements: Iterable[tuple[int, str]]) -> Iterator[tuple[int, str]]:
    """Yields the statements, and raises `CliError` if the script does not commit them all."""
    line, sql, begun_at, is_empty = 0, ";", None, True
    for line, sql in statements:
        kind = classify(sql).kind
        is_empty = is_empty and kind is Kind.FOREIGN_KEYS
        if kind is Kind.ROLLBACK:
            raise CliError(
                f"the dump has a ROLLBACK (line {line}), so its database may be damaged; check that with PRAGMA "
                "integrity_check, and see .recover in the sqlite3 shell",
                ExitCode.REJECTED,
            )
        if kind is Kind.BEGIN and begun_at is not None:
            break
        if kind in (Kind.BEGIN, Kind.COMMIT):
            begun_at = line if kind is Kind.BEGIN else None
        yield line, sql
    if begun_at is not None or is_empty:
        reason = "it ends before its first statement" if is_empty else f"its BEGIN (line {begun_at}) has no COMMIT"
        raise CliError(f"the dump is truncated: {reason}; write or copy it again", ExitCode.REJECTED)
    if not sql.endswith(";") and classify(sql).kind is not Kind.COMMIT:
        _warn(f"the last statement (line {line}) has no semicolon; check that the input is not truncated")


def _chunks(statements: Iterable[tuple[int, str]]) -> Iterator[Located]:
    """Groups a dump's statements, and leaves out transaction control."""
    chunk: Located = []
    size = 0
    for line, sql in statements:
        if classify(sql).kind not in (Kind.BEGIN, Kind.COMMIT, Kind.FOREIGN_KEYS, Kind.SKIPPED):
            if chunk and size + len(sql) > CHUNK_BYTES and not _needs_previous(sql):
                yield chunk
                chunk, size = [], 0
            chunk.append((line, sql))
            size += len(sql)
    if chunk:
        yield chunk


def _needs_previous(sql: str) -> bool:
    """Returns whether a statement calls a function that would return 0 at the start of a transaction."""
    upper = sql.upper()
    return any(name in upper and (name, "(") in pairwise(words_of(sql)) for name in ("LAST_INSERT_ROWID", "CHANGES"))


def _import_dump(session: BlockingSession, source: Source, lines: Iterable[str]) -> int:
    with _importing(session, source.size()) as running:
        return sum(
            running.commit([sql for _, sql in chunk], sum(len(sql) + 1 for _, sql in chunk), (at for at, _ in chunk))
            for chunk in _chunks(_committed(_statements(source, _checked_as_sql(lines))))
        )


def _import_database(session: BlockingSession, source: Source) -> int:
    with open_database(source) as db:
        steps = list(dump_steps(lambda sql: db.execute(sql).fetchall()))
        total = sum(_count(db, step) for step in steps if isinstance(step, TableRows))
        with _importing(session, total) as running:
            return sum(_import_step(running, db, step) for step in steps)


def _count(db: sqlite3.Connection, table: TableRows) -> int:
    # This also fails early for a name that is not UTF-8.
    db.execute(f"SELECT {', '.join(table.columns)} FROM {table.name} NOT INDEXED LIMIT 0")
    return int(db.execute(f"SELECT count(*) FROM {table.name} NOT INDEXED").fetchone()[0])


def _import_step(running: Import, db: sqlite3.Connection, step: str | TableRows) -> int:
    """Returns the number of rows that it has copied."""
    try:
        if isinstance(step, str):
            if classify(step).kind is not Kind.SKIPPED:
                running.commit([with_valid_strings(step)], 0)
            return 0
        # An external-content full-text index refers to rowids, so they are kept.
        columns = [*step.key, *step.columns] if step.has_hidden_key else step.columns
        # A damaged index must not decide which rows are read, nor the table's ON CONFLICT clause which are written.
        select = f"SELECT {', '.join(columns)} FROM {step.name} NOT INDEXED"
        insert = f"INSERT OR ABORT INTO {step.name} ({', '.join(columns)}) VALUES "
        usual = f"{insert}({', '.join('?' * len(columns))})"

        def statement(row: tuple[Any, ...]) -> tuple[str, Sequence[Any]]:
            if not any(map(is_invalid_text, row)):
                return usual, row
            marks, values = _parameters(row)
            return f"{insert}({', '.join(marks)})", values

        return sum(running.commit(list(map(statement, rows)), len(rows)) for rows in _row_chunks(db.execute(select)))
    except (RaftError, sqlite3.Error) as error:
        what = _render.short(step) if isinstance(step, str) else f"table {step.name}"
        raise CliError(f"{what}: {one_line(error)}", code_of(error)) from error


def _row_chunks(rows: Iterable[tuple[Any, ...]]) -> Iterator[list[tuple[Any, ...]]]:
    chunk: list[tuple[Any, ...]] = []
    size = 0
    for row in rows:
        chunk.append(row)
        size += _VALUE_BYTES * len(row) + sum(len(value) for value in row if isinstance(value, (str, bytes)))
        if size >= CHUNK_BYTES or len(chunk) >= _PAGE_ROWS:
            yield chunk
            chunk, size = [], 0
    if chunk:
        yield chunk


# ---- dumping ---------------------------------------------------------------------------------------------------------


def print_dump(session: BlockingSession) -> None:
    """Prints a consistent dump. It is spooled to a file, so that a slow reader does not keep its snapshot open."""
    query, is_own = _query_of(session), not session.session.in_transaction
    with tempfile.TemporaryFile("w+", encoding="utf-8", newline="\n") as spool:
        try:
            if is_own:
                query("BEGIN")
            spool.writelines(f"{line}\n" for line in DUMP_HEADER)
            # An external-content full-text index refers to rowids.
            with_rowids = any(sql.startswith("CREATE VIRTUAL TABLE") for *_, sql in schema_of(query))
            for step in dump_steps(query):
                spool.writelines([f"{step}\n"] if isinstance(step, str) else _inserts(session, step, with_rowids))
            spool.write("COMMIT;\n")
        finally:
            if is_own:
                session.call(lambda it: it.rollback())
        spool.seek(0)
        if not sys.stdout.isatty():
            sys.stdout.flush()
            sys.stdout.buffer.writelines(line.encode() for line in spool)
            return
        while text := "".join(spool.readlines(CHUNK_BYTES)):
            _render.raw(text.removesuffix("\n"))


def _inserts(session: BlockingSession, table: TableRows, with_rowids: bool) -> Iterator[str]:
    target, width = table.name, len(table.columns)
    if with_rowids and table.has_hidden_key:
        target, width = f"{target}({','.join([*table.columns, *table.key])})", width + 1
    for row in _rows(session, table):
        yield f"INSERT INTO {target} VALUES({','.join(map(literal, row[:width]))});\n"


def _rows(session: BlockingSession, table: TableRows) -> Iterator[tuple[Any, ...]]:
    """Yields the columns and the key of each row. It reads one page at a time."""
    names = [*table.columns, *table.key]

    def collated(terms: list[str]) -> str:
        if not table.collations:
            return ", ".join(terms)
        return ", ".join(f"{term} COLLATE {name}" for term, name in zip(terms, table.collations, strict=True))

    limit, done, as_bytes = _PAGE_ROWS, 0, False
    last: tuple[Any, ...] = ()
    while True:
        marks, values = _parameters(last)
        sql = f"SELECT {', '.join(map(_tagged, names) if as_bytes else names)} FROM {table.name}"
        sql += f" WHERE ({', '.join(table.key)}) > ({collated(marks)})" if last else ""
        sql += f" ORDER BY {collated(table.key)} LIMIT {limit}" if table.key else f" LIMIT {limit} OFFSET {done}"
        try:
            rows = session.call(lambda it: it.execute_spooled(sql, [values]))  # noqa: B023
        except Refused as error:
            if str(error).startswith("Could not decode to UTF-8") and not as_bytes:
                as_bytes = True
            elif error.code == "sqlite3.DataError" and limit > 1:
                limit = max(1, limit // 8)  # the page exceeds the node's limit for a result
            else:
                raise
            continue
        page_end = done + limit
        for found in rows:
            row = tuple(map(_untagged, found)) if as_bytes else found
            last, done = row[len(table.columns) :], done + 1
            yield row
        if done < page_end:
            return


def _tagged(column: str) -> str:
    """Returns an expression that reads text and blobs as blobs that start with the initial of their type. A reply
    cannot hold text that is not UTF-8."""
    kind = f"typeof({column})"
    return f"CASE WHEN {kind} IN ('text', 'blob') THEN CAST(substr({kind}, 1, 1) || {column} AS BLOB) ELSE {column} END"


def _untagged(value: object) -> object:
    if not isinstance(value, bytes):
        return value
    return value[1:].decode(errors="surrogateescape") if value.startswith(b"t") else value[1:]
