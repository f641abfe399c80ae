"""Reads the lines of a JSON Lines file, however an editor or a shell has saved it."""

import io
import re
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from ._exit import InvalidUsage

#: How text starts in each wide encoding: with a byte order mark, or with ASCII. Windows PowerShell writes UTF-16.
_ENCODINGS: Final = {
    "utf-32-le": rb"\xff\xfe\0\0|[\t-~]\0\0\0",
    "utf-32-be": rb"\0\0\xfe\xff|\0\0\0[\t-~]",
    "utf-16-le": rb"\xff\xfe|[\t-~]\0",
    "utf-16-be": rb"\xfe\xff|\0[\t-~]",
}
_GZIP_HEADER: Final = b"\x1f\x8b"
#: What the decoder makes of a byte that is not UTF-8.
_UNDECODED_BYTE: Final = re.compile("[\udc80-\udcff]")
#: JSON's whitespace, a byte order mark, which joined files have on several lines, and the end-of-file mark of DOS.
_PADDING: Final = " \t\r\n\ufeff\x1a"


@contextmanager
def numbered_lines(file: str, name: str) -> Iterator[Iterator[tuple[int, str]]]:
    """Yields the lines that are not empty, with their numbers. `file` is `-` for stdin, and errors call it `name`."""
    with ExitStack() as stack:
        if file == "-" and (sys.stdin is None or sys.stdin.isatty()):
            raise InvalidUsage("- reads the rows from stdin; pipe them in, or write ./- for a file named -")
        try:
            stream = stack.enter_context(open(sys.stdin.fileno() if file == "-" else file, "rb", closefd=file != "-"))
        except OSError as error:
            raise InvalidUsage(f"{name}: {error.strerror}; pass a readable file") from error
        yield _lines(stream, name)


def _lines(stream: io.BufferedReader, name: str) -> Iterator[tuple[int, str]]:
    start = stream.peek(4)
    if start.startswith(_GZIP_HEADER):
        raise InvalidUsage(f"{name} is compressed; pipe it through `gzip -dc`, and pass - as the file")

    encoding = next((one for one, pattern in _ENCODINGS.items() if re.match(pattern, start)), "utf-8")
    text = io.TextIOWrapper(stream, encoding, errors="surrogateescape" if encoding == "utf-8" else "strict")
    try:
        with text:
            for number, line in enumerate(text, 1):
                if not line.isascii() and _UNDECODED_BYTE.search(line):
                    raise InvalidUsage(f"{name}, line {number}: the text is not UTF-8; save the file again as UTF-8")
                if line := line.strip(_PADDING):
                    yield number, line
    except UnicodeDecodeError as error:
        raise InvalidUsage(
            f"{name} starts as {encoding.upper()}, but is not valid ({error.reason}); save it again as UTF-8"
        ) from None
