"""The SQL shell: `raftify_cli sql ADDR` without a statement."""

import contextlib
import os
import shlex
import sys
from collections.abc import Callable, Iterator
from fnmatch import fnmatchcase
from typing import Final

from .._errors import RaftError
from .._sql.client.blocking_sessions import BlockingSession
from .._sql.client.results import Result
from .._sql.dumps import schema_of, terminated
from .._sql.format import Rows
from .._sql.syntax import Kind, classify
from .._sql.tokens import words_of
from . import _render, _sql_dumps
from ._exit import CliError, ExitCode, code_of, one_line, outcome_hint
from ._sql_source import Source

_HISTORY_FILE: Final = "~/.raftify_sql_history"
_HISTORY_LINES: Final = 1000
_MAX_NESTED_FILES: Final = 16
#: Input that starts like a dump, but pauses for longer, runs as a script. Its writer may be waiting for a result.
_MAX_PAUSE_S: Final = 1.0
_HELP: Final = """\
.tables [PATTERN]  List the tables and views. In a pattern, % matches any text
.schema [PATTERN]  Show the CREATE statements
.dump              Print the database as SQL
.read FILE         Run a script, load a dump, or import an SQLite database file
.help              Show this list
.quit              Exit, and roll back an open transaction. Ctrl-D does the same
End each SQL statement with a semicolon. Ctrl-C cancels a statement."""


class Quit(Exception):
    """Raised by `.quit`."""


class Shell:
    """Runs lines of SQL and dot commands."""

    def __init__(self, session: BlockingSession, show: Callable[[Result], None]) -> None:
        self._session = session
        self._show = show
        self._depth = 0

    def run(self, command: str | None = None) -> None:
        """Runs one dot command, or else reads stdin. Except on a terminal, the first error ends the shell."""
        is_interactive = command is None and sys.stdin is not None and sys.stdin.isatty()
        with contextlib.suppress(Quit):
            if command is not None:
                self._run_command(command)
            elif is_interactive:
                with _history():
                    self._interact()
            else:
                self._read("-")
        if self._session.session.in_transaction and not self._session.session.is_aborted:  # an error has said so
            message = "the open transaction was rolled back; end it with COMMIT to keep its changes"
            if not is_interactive:
                raise CliError(message, ExitCode.REJECTED)
            _render.line(message, err=True)

    def _interact(self) -> None:
        _render.line('Enter ".help" for help.', err=True)
        pending = ""
        while True:
            prompt = "...> " if pending else "sql*> " if self._session.session.in_transaction else "sql> "
            try:
                text, pending = pending, ""
                text += input(prompt) + "\n"
                pending = self._feed(text, None)
            except EOFError:
                _render.line("", err=True)
                return
            except KeyboardInterrupt:
                _render.line("", err=True)
            except UnicodeDecodeError:
                _render.line("Error: the line is not valid in the terminal's encoding", err=True)
            except (RaftError, CliError) as error:
                _render.line(f"Error: {one_line(error)}{outcome_hint(error)}", err=True)

    def _read(self, path: str) -> None:
        with _sql_dumps.opened(path) as source:
            try:
                is_loadable = _sql_dumps.is_loadable(source, _MAX_PAUSE_S)
            except TimeoutError:
                with _suggesting_import():
                    self._run_script(source)
                return

            if not is_loadable:
                self._run_script(source)
            elif self._session.session.in_transaction:
                raise CliError("a dump or database cannot be loaded in a transaction; run COMMIT or ROLLBACK first")
            else:
                self._show(Rows(rowcount=_sql_dumps.load(self._session, source)))

    def _run_script(self, source: Source) -> None:
        pending, lines_before = "", 0
        for number, line in enumerate(source.lines(), start=1):
            pending = pending + line if pending and ";" not in line else self._feed(pending + line, lines_before)
            lines_before = lines_before if pending else number
        self._run_sql(pending, lines_before)

    def _feed(self, text: str, lines_before: int | None) -> str:
        """Runs the text if it is complete. Otherwise returns it, to be continued."""
        if text.lstrip().startswith("."):
            with _naming_line(None if lines_before is None else lines_before + 1):
                self._run_command(text)
        elif _sql_dumps.is_complete(text) or (not any(words_of(text)) and _sql_dumps.is_complete(f"{text}\n;")):
            self._run_sql(text, lines_before)
        else:
            return text  # an open statement or comment
        return ""

    def _run_sql(self, text: str, lines_before: int | None) -> None:
        for line, sql in _sql_dumps.located(text, lines_before or 0):
            with _naming_line(None if lines_before is None else line):
                rows = self._execute(sql)
            if rows.columns or classify(sql).kind is Kind.WRITE:
                self._show(rows)

    def _execute(self, sql: str) -> Result:
        was_open = self._session.session.in_transaction
        try:
            return self._session.call(lambda session: session.execute_spooled(sql))
        except KeyboardInterrupt:
            self._session.call(lambda session: session.rollback())
            if was_open and classify(sql).verb not in ("COMMIT", "END", "RELEASE"):
                _render.line("Interrupted, and the transaction was rolled back.", err=True)
            elif classify(sql).kind is not Kind.READ:
                _render.line("Interrupted. Check whether the statement took effect before you retry it.", err=True)
            raise

    def _run_command(self, text: str) -> None:
        try:
            words = shlex.split(text.strip().removesuffix(";"))
        except ValueError as error:
            raise CliError(f"{text.strip()}: {error}; put a file name in matching quotes", ExitCode.USAGE) from None
        match words:
            case [".quit" | ".exit"]:
                raise Quit
            case [".help"]:
                _render.raw(_HELP)
            case [".tables", *pattern] if len(pattern) < 2:
                for name in sorted(name for kind, name, _ in self._objects(*pattern) if kind in ("table", "view")):
                    _render.line(name)
            case [".schema", *pattern] if len(pattern) < 2:
                for _, _, sql in self._objects(*pattern):
                    _render.raw(terminated(sql))
            case [".dump"]:
                _sql_dumps.print_dump(self._session)
            case [".read", path]:
                self._read_nested(path)
            case _:
                raise CliError(f'{text.strip()}: unknown command or wrong arguments; see ".help"', ExitCode.USAGE)

    def _objects(self, pattern: str = "%") -> list[tuple[str, str, str]]:
        """Returns the type, name and SQL of the objects whose table matches a LIKE pattern."""
        glob = pattern.lower().replace("[", "[[]").replace("%", "*").replace("_", "?")
        return [
            (kind, name, sql)
            for kind, name, table, sql in schema_of(lambda sql: list(self._execute(sql)))
            if fnmatchcase(table.lower(), glob) and not name.startswith("sqlite_")
        ]

    def _read_nested(self, path: str) -> None:
        if self._depth >= _MAX_NESTED_FILES:
            raise CliError(f".read is nested {_MAX_NESTED_FILES} deep; check whether a file reads itself")
        self._depth += 1
        try:
            self._read(os.path.join(".", path) if path == "-" else os.path.expanduser(path))
        except (RaftError, CliError) as error:
            message, code = _described(error)
            raise CliError(message if message.startswith(f"{path}: ") else f"{path}: {message}", code) from error
        finally:
            self._depth -= 1


def _described(error: RaftError | CliError) -> tuple[str, ExitCode]:
    return one_line(error) + outcome_hint(error), error.code if isinstance(error, CliError) else code_of(error)


@contextlib.contextmanager
def _suggesting_import() -> Iterator[None]:
    try:
        yield
    except RaftError, CliError:
        _render.line(
            "note: the input ran as a script, with foreign keys enforced; if it is a dump, load it with `--import -`",
            err=True,
        )
        raise


@contextlib.contextmanager
def _naming_line(line: int | None) -> Iterator[None]:
    """Adds the line to an error, unless it comes from another file and has one already."""
    try:
        yield
    except (RaftError, CliError) as error:
        message, code = _described(error)
        if line is None or "(line " in message:
            raise
        raise CliError(f"{message} (line {line})", code) from error


@contextlib.contextmanager
def _history() -> Iterator[None]:
    """Enables line editing, and keeps the history in a file that only its owner can read."""
    try:
        import readline  # importing it changes `input` for the whole process
    except ImportError:  # it is an optional part of Python, which pip cannot install
        yield
        return

    path = os.path.expanduser(os.environ.get("RAFTIFY_SQL_HISTORY", _HISTORY_FILE))
    readline.set_history_length(_HISTORY_LINES)
    with contextlib.suppress(OSError):
        os.close(os.open(path, os.O_CREAT | os.O_RDONLY, 0o600))
        readline.read_history_file(path)
    try:
        yield
    finally:
        if os.path.isfile(path):  # readline would replace a device such as /dev/null
            with contextlib.suppress(OSError):
                readline.write_history_file(path)
