"""Writes SQL dumps, and imports dumps and SQLite database files in chunks."""

from __future__ import annotations

import codecs
import contextlib
import io
import os
import shutil
import sqlite3
import stat
import sys
import tempfile
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from pathlib import Path
from typing import IO, Any, Final

from rich.console import Console
from rich.progress import Progress

from .._errors import InvalidArgument, RaftError, Refused
from ..kit import Rows
from ..kit._sqlite.blocking_sessions import BlockingSession
from ..kit._sqlite.dumps import Query, TableRows, dump_steps, literal, quoted, schema_of
from ..kit._sqlite.scripts import check_comments, line_ending, located_statements, naming_lines
from ..kit._sqlite.syntax import Kind, classify, words_of
from . import _render
from ._exit import CliError, ExitCode, code_of, one_line
from ._temporary import temporary_directory

_DATABASE_HEADER: Final = b"SQLite format 3\0"
_NO_FOREIGN_KEYS: Final = "PRAGMA foreign_keys=OFF;"
_DUMP_HEADER: Final = (_NO_FOREIGN_KEYS, "BEGIN TRANSACTION;")
#: The `sqlite3` shell writes this comment before a dump that has virtual tables.
_DUMP_WARNING: Final = "/* WARNING: Script requires"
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


class Source:
    """A file or pipe that holds SQL or a database. It reads only as far as needed to tell which."""

    def __init__(self, stream: IO[bytes], path: str | None = None) -> None:
        self.path = path
        self._stream = stream
        self._head = [stream.readline().removeprefix(codecs.BOM_UTF8)]
        self.is_database = self._head[0].startswith(_DATABASE_HEADER)
        self._rest = stream
        self._line_ending = None if self.is_database else line_ending(self._head[0].decode(errors="replace"))
        if self._line_ending == "\r":
            self._convert_cr_line_ends()
        if self._head[0].startswith(_DUMP_WARNING.encode()):
            self._head.append(self._rest.readline())
        if self._head[-1].strip() == _DUMP_HEADER[0].encode():
            self._head.append(self._rest.readline())
        self.is_dump = tuple(line.strip().decode(errors="replace") for line in self._head[-2:]) == _DUMP_HEADER

    def _convert_cr_line_ends(self) -> None:
        """Converts a file whose lines all end with CR. If they are mixed, a CR in a string may be meant as it is."""
        text, rest = self._head[0], self._stream.read()
        self._rest = io.BytesIO(text + rest if rest.strip() else text.replace(b"\r", b"\n"))
        self._head = [self._rest.readline()]

    def size(self) -> int | None:
        with contextlib.suppress(OSError):
            status = os.fstat(self._stream.fileno())
            return status.st_size if stat.S_ISREG(status.st_mode) else None
        return None

    def lines(self) -> Iterator[str]:
        """Yields the lines. If a file was saved with CRLF, so were its strings, and this undoes that."""
        is_converted = self._line_ending == "\r\n"
        for line in chain(self._head, self._rest):
            yield (line.replace(b"\r\n", b"\n") if is_converted else line).decode(errors="surrogateescape")

    def copy_to(self, file: IO[bytes]) -> None:
        file.writelines(self._head)
        shutil.copyfileobj(self._stream, file)


@contextlib.contextmanager
def opened(path: str) -> Iterator[Source]:
    """Opens a file, or stdin for `-`."""
    if path == "-":
        yield Source(sys.stdin.buffer if sys.stdin else io.BytesIO())
        return
    try:
        stream = open(path, "rb")  # noqa: SIM115
    except OSError as error:
        raise CliError(f"{path}: {error.strerror}; pass a readable file", ExitCode.USAGE) from None
    with stream:
        yield Source(stream, path)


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
        return _import_dump(session, chain(head, lines), source.size())
    statements = located("".join(chain(head, lines)), 0)
    with naming_lines(statements):
        return sum(rows.rowcount for rows in _commit(session, [sql for _, sql in statements]))


def import_source(session: BlockingSession, source: Source) -> int:
    """Imports a dump or a database file into an empty database, and returns the number of changed rows."""
    if not _is_empty(session):
        raise CliError(
            "the database already has tables, and an import needs an empty one; drop them, or use a new cluster",
            ExitCode.REJECTED,
        )
    if not source.is_database:
        return _import_dump(session, source.lines(), source.size())
    if source.path is not None and source.size() is not None:
        return _import_database(session, Path(source.path))
    with temporary_directory() as directory:
        path = Path(directory, "stdin.db")
        with path.open("wb") as file:
            source.copy_to(file)
        return _import_database(session, path)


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


def _checked_as_sql(lines: Iterable[str]) -> Iterator[str]:
    """Yields the lines, but rejects another kind of text, such as CSV, before all of it is read."""
    lines = iter(lines)
    head = list(islice(lines, _PAGE_ROWS))
    words = list(islice(words_of("".join(head)), 2))
    if words and (words[0] not in _FIRST_WORDS or words[1:] == [","]):
        raise CliError(
            "the file is neither SQL nor an SQLite database, because it does not begin with a statement; load other "
            "formats, such as CSV, into a database with the sqlite3 shell, and import that",
            ExitCode.REJECTED,
        )
    return chain(head, lines)


def _statements(lines: Iterable[str]) -> Iterator[tuple[int, str]]:
    """Splits a script of any size into statements, holding only about one chunk in memory."""
    block: list[str] = []
    size, limit, lines_before = 0, CHUNK_BYTES, 0
    for line in lines:
        block.append(line)
        size += len(line)
        if size >= limit and line.endswith((";\n", ";\r\n")):
            if not is_complete(text := "".join(block)):
                limit = size + size // 8
                continue
            yield from located(text, lines_before)
            block, size, limit, lines_before = [], 0, CHUNK_BYTES, lines_before + len(block)
    yield from located("".join(block), lines_before)


def _chunks(statements: Iterable[tuple[int, str]]) -> Iterator[Located]:
    """Groups a dump's statements, and leaves out transaction control."""
    chunk: Located = []
    size, begun_at = 0, None
    for line, sql in statements:
        kind = classify(sql).kind
        if kind in (Kind.BEGIN, Kind.COMMIT):
            begun_at = line if kind is Kind.BEGIN else None
        elif kind is Kind.ROLLBACK:
            raise CliError(f"the dump has a ROLLBACK (line {line}), so its database may be damaged", ExitCode.REJECTED)
        elif kind not in (Kind.FOREIGN_KEYS, Kind.SKIPPED):
            if chunk and size + len(sql) > CHUNK_BYTES:
                yield chunk
                chunk, size = [], 0
            chunk.append((line, sql))
            size += len(sql)
    if begun_at is not None:
        raise CliError(f"the dump is truncated: its BEGIN (line {begun_at}) has no COMMIT", ExitCode.REJECTED)
    if chunk:
        yield chunk


def _import_dump(session: BlockingSession, lines: Iterable[str], size: int | None) -> int:
    with _importing(session, size) as running:
        return sum(
            running.commit([sql for _, sql in chunk], sum(len(sql) + 1 for _, sql in chunk), (at for at, _ in chunk))
            for chunk in _chunks(_statements(_checked_as_sql(lines)))
        )


def _import_database(session: BlockingSession, path: Path) -> int:
    try:
        with contextlib.closing(sqlite3.connect(f"{path.resolve().as_uri()}?mode=ro", uri=True)) as db:
            db.execute("BEGIN")  # another process may be writing
            steps = list(dump_steps(lambda sql: db.execute(sql).fetchall()))
            tables = [step.name for step in steps if isinstance(step, TableRows)]
            total: int = sum(db.execute(f"SELECT count(*) FROM {name}").fetchone()[0] for name in tables)
            with _importing(session, total) as running:
                for step in steps:
                    _import_step(running, db, step)
            return total
    except sqlite3.Error as error:
        raise CliError(f"{path}: {error}; check the file with PRAGMA integrity_check", ExitCode.CORRUPT) from None


def _import_step(running: Import, db: sqlite3.Connection, step: str | TableRows) -> None:
    try:
        if isinstance(step, str):
            if classify(step).kind is not Kind.SKIPPED:
                running.commit([step], 0)
            return
        # An external-content full-text index refers to rowids, so they are kept.
        columns = [*step.key, *step.columns] if step.has_hidden_key else step.columns
        insert = f"INSERT INTO {step.name} ({', '.join(columns)}) VALUES ({', '.join('?' * len(columns))})"
        for rows in _row_chunks(db.execute(f"SELECT {', '.join(columns)} FROM {step.name}")):
            running.commit([(insert, row) for row in rows], len(rows))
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
            spool.writelines(f"{line}\n" for line in _DUMP_HEADER)
            for step in dump_steps(query):
                spool.writelines([f"{step}\n"] if isinstance(step, str) else _inserts(session, step))
            spool.write("COMMIT;\n")
        finally:
            if is_own:
                session.call(lambda it: it.rollback())
        spool.seek(0)
        if not sys.stdout.isatty():
            sys.stdout.flush()
            sys.stdout.buffer.writelines(line.encode() for line in spool)
            return
        while text := "".join(islice(spool, _PAGE_ROWS)):
            _render.raw(text.removesuffix("\n"))


def _inserts(session: BlockingSession, table: TableRows) -> Iterator[str]:
    key, width = ", ".join(table.key), len(table.columns)
    select = f"SELECT {', '.join([*table.columns, *table.key])} FROM {table.name}"
    limit, done = _PAGE_ROWS, 0
    last: tuple[Any, ...] = ()
    while True:
        after = f" WHERE ({key}) > ({', '.join('?' * len(last))})" if last else ""
        sql = f"{select}{after} ORDER BY {key} LIMIT {limit}" if key else f"{select} LIMIT {limit} OFFSET {done}"
        try:
            rows = session.call(lambda it: it.execute(sql, [last]))  # noqa: B023
        except Refused as error:
            if error.code != "sqlite3.DataError" or limit == 1:
                raise
            limit = max(1, limit // 8)  # the page is too large for one reply
            continue
        yield from (f"INSERT INTO {table.name} VALUES({','.join(map(literal, row[:width]))});\n" for row in rows)
        if len(rows) < limit:
            return
        last, done = rows[-1][width:], done + len(rows)
