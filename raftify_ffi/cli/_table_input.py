"""Splits the input of `raftify_cli table import` into JSON values or CSV rows, and knows the position of each."""

import csv
import os
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import chain, islice, zip_longest
from typing import Any, Final, TextIO

from .._values.json.json_text import InvalidValue, MalformedJson, parse_json_at
from ._exit import CliError, ExitCode, InvalidUsage

#: The limit of a line of CSV, of a cell, and of a JSON value.
_MAX_CHARACTERS: Final = 64 << 20
#: A longer line is read in pieces, because a whole JSON array may be on one.
_PIECE_CHARACTERS: Final = 64 << 10
#: JSON's whitespace, a byte order mark, which joined files have on several lines, and the end-of-file mark of DOS.
_PADDING: Final = " \t\r\n\ufeff\x1a"
_NOT_PADDING: Final = re.compile(f"[^{_PADDING}]")

#: In a joined file, a byte order mark keeps the quotes in the first cell of a header.
_AROUND_NAME: Final = f'{_PADDING}"'
_SEPARATORS: Final = ",;\t|"
#: The header of a CSV file must be within this many lines.
_MAX_HEADER_LINE: Final = 100
#: The line below the header of a table that `psql` has padded with spaces.
_PSQL_RULE: Final = re.compile(r"-+(\+-+)+")


class Input:
    """The text of a file, which is read once."""

    def __init__(self, name: str, text: TextIO) -> None:
        self.name = name
        #: The position of the row that is being read: its first line, or in a JSON array, its number.
        self.unit, self.number = "line", 0
        self._text = text
        self._size = os.fstat(text.fileno()).st_size if text.seekable() else 0

        self.pieces = self._decoded_pieces()
        start = []
        for piece in islice(self.pieces, _MAX_HEADER_LINE):
            start.append(piece)
            if piece.strip(_PADDING):
                break
        self.pieces = chain(start, self.pieces)

        first = "".join(start).lstrip(_PADDING)
        is_json = first.startswith(("{", "[")) or name.lower().endswith((".json", ".jsonl"))
        self.is_csv = bool(first) and (name.lower().endswith((".csv", ".tsv")) or not is_json)
        if "\0" in first.partition("\n")[0][:4]:
            raise self._encoding_error(len(start))

    def _decoded_pieces(self) -> Iterator[str]:
        line = 1
        try:
            for piece in iter(partial(self._text.readline, _PIECE_CHARACTERS), ""):
                line += piece[-1] in "\r\n"
                yield piece
        except UnicodeDecodeError as error:
            raise self._encoding_error(line + error.object.count(b"\n", 0, error.start)) from None
        except OSError as error:
            raise InvalidUsage(f"cannot read {self.name}: {error.strerror}; nothing was imported") from error

    def _encoding_error(self, line: int) -> CliError:
        encoding = self._text.encoding.upper().removesuffix("-SIG")
        return self.error(
            f"the text is not {encoding}; pass its --encoding, such as cp1252 or utf-16. If it is compressed or a "
            "workbook, unpack it or save it as CSV",
            line,
        )

    def share_read(self) -> float | None:
        """Returns None for a pipe. Any thread may call this."""
        return os.lseek(self._text.fileno(), 0, os.SEEK_CUR) / self._size if self._size else None

    def place(self, number: int) -> str:
        return f"{self.unit} {number}"

    def error(self, problem: str, number: int | None = None, code: ExitCode = ExitCode.USAGE) -> CliError:
        return CliError(
            f"{self.name}, {self.place(number or self.number or 1)}: {problem} (nothing was imported)", code
        )


@contextmanager
def opened(file: str, encoding: str) -> Iterator[Input]:
    """`file` is `-` for stdin."""
    if file == "-" and (sys.stdin is None or sys.stdin.isatty()):
        raise InvalidUsage("- reads the rows from stdin; pipe them in, or write ./- for a file named -")

    name, path = ("stdin", sys.stdin.fileno()) if file == "-" else (file, file)
    with ExitStack() as stack:
        try:
            text = stack.enter_context(open(path, encoding=encoding, newline="", closefd=file != "-"))
        except OSError as error:
            raise InvalidUsage(f"{name}: {error.strerror}; pass a readable file") from error
        except LookupError:
            raise InvalidUsage(f"--encoding {encoding} is not known; pass one such as cp1252 or utf-16") from None
        yield Input(name, text)


def _too_long(source: Input) -> CliError:
    return source.error(f"it has more than {_MAX_CHARACTERS:,} characters; split it into several rows")


# ---- JSON ------------------------------------------------------------------------------------------------------------


class JsonValues:
    """The items of one array, or values that each begin on a new line. It holds only a window of the text."""

    def __init__(self, source: Input) -> None:
        self._source = source
        self._window, self._at = "", 0
        #: The line at the position `_counted`, and how many characters of its first line the window has dropped.
        self._line, self._counted, self._dropped = 1, 0, 0

    def __iter__(self) -> Iterator[Any]:
        return self._items() if self._next_character() == "[" else self._lines()

    def _lines(self) -> Iterator[Any]:
        source = self._source
        while self._next_character():
            if source.number == self._line:
                raise source.error("more text follows its JSON value; put each row on its own line, or all in an array")
            source.number = self._line
            yield self._value()

    def _items(self) -> Iterator[Any]:
        source = self._source
        source.unit = "item"
        self._at += 1
        while self._next_character() != "]":
            source.number += 1
            yield self._value()
            if self._next_character() == ",":
                self._at += 1
            elif self._next_character() != "]":
                raise source.error(
                    f"invalid JSON in line {self._line}: expected a comma or the end of the array after it"
                )

        self._at += 1
        if self._next_character():
            raise source.error(f"line {self._line} has more text after the array; put all rows in one array")

    def _next_character(self) -> str:
        """Skips the padding before it. Returns `""` at the end."""
        while (found := _NOT_PADDING.search(self._window, self._at)) is None:
            self._move_to(len(self._window))
            if not self._extend():
                return ""
        self._move_to(found.start())
        return found[0]

    def _move_to(self, position: int) -> None:
        self._line += self._window.count("\n", self._counted, position)
        self._at = self._counted = position

    def _value(self) -> Any:
        while True:
            try:
                value, self._at = parse_json_at(self._window, self._at)
                return value
            except MalformedJson as error:
                may_continue = error.position is not None and self._window.find("\n", error.position) < 0
                if not (may_continue and self._extend()):
                    raise self._syntax_error(error) from None
            except InvalidValue as error:
                raise self._source.error(error.reason) from None

    def _extend(self) -> bool:
        """Drops the text that has been read, and at least doubles the rest. Returns False at the end."""
        rest = self._window[self._at :]
        if len(rest) > _MAX_CHARACTERS:
            raise _too_long(self._source)

        pieces, size = [], 0
        for piece in self._source.pieces:
            pieces.append(piece)
            size += len(piece)
            if size >= max(len(rest), _PIECE_CHARACTERS):
                break
        if pieces:
            self._dropped = self._column(self._at)
            self._window = rest + "".join(pieces).replace("\r\n", "\n").replace("\r", "\n")
            self._at = self._counted = 0
        return bool(pieces)

    def _column(self, position: int) -> int:
        end_of_line = self._window.rfind("\n", 0, position)
        return self._dropped + position if end_of_line < 0 else position - end_of_line - 1

    def _syntax_error(self, error: MalformedJson) -> CliError:
        if error.position is None:
            return self._source.error(error.problem)
        self._move_to(error.position)
        place = f"line {self._line}, character {self._column(error.position) + 1}"
        return self._source.error(f"invalid JSON in {place}: {error.problem}")


# ---- CSV -------------------------------------------------------------------------------------------------------------


class CsvRows:
    """The rows below a header. As in PostgreSQL, an empty cell is None, unless it has quotes.

    The header is the first line that `is_header` accepts, or else the one with the most known names. It also decides
    the separator.
    """

    def __init__(self, source: Input, is_header: Callable[[list[str]], bool], is_known: Callable[[str], bool]) -> None:
        self._source, self._is_header, self._is_known = source, is_header, is_known
        csv.field_size_limit(_MAX_CHARACTERS)
        lines = self._lines()
        start = list(islice(lines, _MAX_HEADER_LINE))

        def names_in(skipped: int, separator: str) -> list[str]:
            return next(csv.reader(start[skipped:], delimiter=separator))

        def rank(candidate: tuple[int, str]) -> tuple[int, ...]:
            names = names_in(*candidate)
            position = len(start) - candidate[0]
            known = sum(map(is_known, names))
            return position if is_header(names) else 0, known, any(map(str.strip, names)), position, len(names)

        self._skipped, self.separator = max(((n, one) for n in range(len(start)) for one in _SEPARATORS), key=rank)
        _, *later_names = names_in(self._skipped, self.separator)
        self._reader = csv.reader(
            chain(start[self._skipped :], lines),
            delimiter=self.separator,
            quoting=csv.QUOTE_NOTNULL,
            skipinitialspace=bool(later_names) and all(name.startswith(" ") for name in later_names),
            strict=True,
        )
        self._rows = self._read_rows()
        self.names = [(name or "").strip(_PADDING) for name in next(self._rows, [])]
        self._header_line = source.number
        self._folded_names = frozenset(_folded(self.names))

    def _lines(self) -> Iterator[str]:
        line = ""
        for piece in self._source.pieces:
            line += piece
            if len(line) > _MAX_CHARACTERS:
                raise _too_long(self._source)
            if piece[-1] in "\r\n":
                yield line
                line = ""
        if line := line.removesuffix("\x1a"):
            yield line

    def _read_rows(self) -> Iterator[list[Any]]:
        """Skips the empty ones."""
        source, reader = self._source, self._reader
        try:
            source.number = self._skipped + 1
            for cells in reader:
                if (cells and cells[0] and cells[0].strip()) or any(cell and cell.strip() for cell in cells):
                    yield cells
                source.number = self._skipped + reader.line_num + 1
        except csv.Error as error:
            raise source.error(f'invalid CSV: {error}; close each quote, and write "" for one within a cell') from None
        source.number -= 1

    def __iter__(self) -> Iterator[Sequence[str | None]]:
        width = len(self.names)
        named = max((number for number, name in enumerate(self.names, 1) if name), default=0)
        for cells in self._rows:
            if not self._folded_names.isdisjoint(_folded(cells)) and self._repeats_header(cells):
                continue
            if len(cells) != width:
                if _PSQL_RULE.fullmatch(cells[0] or ""):
                    raise self._source.error("psql has padded this table with spaces; write it with `psql --csv`")
                if len(cells) < named or any(cells[width:]):
                    raise self._source.error(
                        f"the header has {named} columns, but this line has {len(cells)}; put quotes around each cell "
                        f"that contains {self.separator!r}, or remove the line if it is not a row"
                    )
                cells = (cells + [None] * width)[:width]
            yield cells

    def _repeats_header(self, cells: list[Any]) -> bool:
        """Joined files do. Raises `CliError` for another header, whose rows would be read into the wrong fields."""
        names = [(cell or "").strip(_AROUND_NAME) for cell in cells]
        if all(name == own.strip(_AROUND_NAME) for name, own in zip_longest(names, self.names, fillvalue="")):
            return True
        if not self._is_header(names):
            return False

        known = {name for name in _folded(names) if name in self._folded_names or self._is_known(name)}
        if len(known) > max(len(_folded(names)) / 2, 1):
            raise self._source.error(
                f"this looks like a header, but it differs from the one in line {self._header_line}; import the "
                "joined files separately. If it is a row, import the file as JSON"
            )
        return False


def _folded(cells: Sequence[str | None]) -> list[str]:
    return [cell.strip(_AROUND_NAME).casefold() for cell in cells if cell]
