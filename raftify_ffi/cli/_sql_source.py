"""`Source`: the input of an import or a script, however it was compressed or encoded."""

import codecs
import gzip
import io
import os
import re
import select
import shutil
import stat
import tempfile
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import IO, Final

from .._sql.client.scripts import line_ending
from ._exit import CliError, ExitCode
from ._python_dump import FIRST_STATEMENT

DUMP_HEADER: Final = ("PRAGMA foreign_keys=OFF;", "BEGIN TRANSACTION;")
#: The `sqlite3` shell writes this comment before a dump that has virtual tables.
_DUMP_WARNING: Final = b"/* WARNING: Script requires"
_DATABASE_HEADER: Final = b"SQLite format 3\0"
_GZIP_HEADER: Final = b"\x1f\x8b"
#: Enough to recognise every format.
_HEAD_BYTES: Final = 512
_BLOCK_BYTES: Final = 64 << 10
#: More input than this is kept in a temporary file while it is examined.
_SPOOL_BYTES: Final = 16 << 20
#: How text starts in each wide encoding: with a byte order mark, or with ASCII. Windows PowerShell writes UTF-16.
_ENCODINGS: Final = {
    "UTF-32LE": rb"\xff\xfe\0\0",
    "UTF-32BE": rb"\0\0\xfe\xff",
    "UTF-16LE": rb"\xff\xfe|([\t-~]\0){2}",
    "UTF-16BE": rb"\xfe\xff|(\0[\t-~]){2}",
}
_PIPE: Final = "; pipe it through `{}`, or unpack it first"
_EXTRACT: Final = " archive; extract the dump or the database first, with its -wal or -journal file"
_BESIDE: Final = "; leave it beside its database, and import that file"
#: How the files that cannot be imported start, what they are, and what to do.
_OTHER_FORMATS: Final = {
    _GZIP_HEADER: "compressed twice" + _PIPE.format("gzip -dc"),
    rb"BZh[1-9]": "compressed with bzip2" + _PIPE.format("bzip2 -dc"),
    rb"\xfd7zXZ\0|\x5d\0\0": "compressed with xz or lzma" + _PIPE.format("xz -dc"),
    rb"\x28\xb5\x2f\xfd": "compressed with zstd" + _PIPE.format("zstd -dc"),
    rb"\x04\x22\x4d\x18": "compressed with lz4" + _PIPE.format("lz4 -dc"),
    rb"PK\x03\x04": "a zip" + _EXTRACT,
    rb"7z\xbc\xaf": "a 7z" + _EXTRACT,
    rb"(?s).{257}ustar *\0": "a tar" + _EXTRACT,
    rb"\x37\x7f\x06[\x82\x83]": "a write-ahead log" + _BESIDE,
    rb"\xd9\xd5\x05\xf9": "a rollback journal" + _BESIDE,
}


class _Blocks(io.RawIOBase):
    """A stream that reads from an iterator."""

    def __init__(self, blocks: Iterator[bytes]) -> None:
        self._blocks = filter(None, blocks)
        self._block = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: memoryview) -> int:  # type: ignore[override]
        block = self._block or memoryview(next(self._blocks, b""))
        size = min(len(buffer), len(block))
        buffer[:size], self._block = block[:size], block[size:]
        return size


class Source:
    """A file or pipe that holds SQL or a database. It reads only as far as needed to tell which.

    Reading raises `CliError` if the input has another format, or if its compression or encoding is damaged.
    """

    def __init__(self, stream: IO[bytes], name: str) -> None:
        self.name = name
        self._stream = stream
        self._files = ExitStack()
        #: The status of the regular file that holds exactly these bytes, and its real path if that is known.
        self._status, self.path = _regular_file(stream)
        head, blocks = _peek(stream)
        if head.startswith(_GZIP_HEADER):
            self._status = self.path = None
            head, blocks = _peek(_stream_of(self._decompressed(blocks)))
        self.is_database = head.startswith(_DATABASE_HEADER)
        for start, description in () if self.is_database else _OTHER_FORMATS.items():
            if re.match(start, head):
                raise CliError(f"{name} is {description}", ExitCode.REJECTED)
        if encoding := next((name for name, start in _ENCODINGS.items() if re.match(start, head)), None):
            self._status, blocks = None, self._decoded(blocks, encoding)
        self._rest = _stream_of(blocks)
        self._head = [] if self.is_database else [self._rest.readline().removeprefix(codecs.BOM_UTF8)]
        self._line_ending = line_ending(b"".join(self._head).decode(errors="replace"))
        self.is_dump = not self.is_database and self._read_dump_header()
        self.starts_as_python_dump = b"".join(self._head).startswith(FIRST_STATEMENT.encode())

    def _decompressed(self, blocks: Iterator[bytes]) -> Iterator[bytes]:
        try:
            with gzip.GzipFile(fileobj=_stream_of(blocks)) as file:
                yield from iter(partial(file.read1, _BLOCK_BYTES), b"")
        except (EOFError, gzip.BadGzipFile, zlib.error) as error:
            message = f"{self.name}: the gzip data is truncated or damaged ({error}); copy the file again"
            raise CliError(message, ExitCode.CORRUPT) from None

    def _decoded(self, blocks: Iterator[bytes], encoding: str) -> Iterator[bytes]:
        try:
            yield from (text.encode() for text in codecs.iterdecode(blocks, encoding))
        except UnicodeDecodeError as error:
            message = f"{self.name} starts as {encoding}, but is not valid ({error.reason}); save it again as UTF-8"
            raise CliError(message, ExitCode.REJECTED) from None

    def _read_dump_header(self) -> bool:
        """Returns whether the text starts as a dump of the `sqlite3` shell does."""
        if self._line_ending == "\r":
            self._convert_cr_line_ends()
        if self._head[0].startswith(_DUMP_WARNING):
            self._head.append(self._rest.readline())
        if self._head[-1].strip() == DUMP_HEADER[0].encode():
            self._head.append(self._rest.readline())
        return tuple(line.strip().decode(errors="replace") for line in self._head[-2:]) == DUMP_HEADER

    def _convert_cr_line_ends(self) -> None:
        """Converts a file whose lines all end with CR. If they are mixed, a CR in a string may be meant as it is."""
        text, rest = self._head[0], self._rest.read()
        self._rest = io.BytesIO(text + rest if rest.strip() else text.replace(b"\r", b"\n"))
        self._head = [self._rest.readline()]

    def size(self) -> int | None:
        return None if self._status is None else self._status.st_size

    def lines(self) -> Iterator[str]:
        """Yields the lines. If a file was saved with CRLF, so were its strings, and this undoes that."""
        is_converted = self._line_ending == "\r\n"
        for line in chain(self._head, self._rest):
            yield (line.replace(b"\r\n", b"\n") if is_converted else line).decode(errors="surrogateescape")

    @contextmanager
    def previewed(self, max_pause_s: float | None) -> Iterator[None]:
        """Whatever `lines` yields in this block, it yields again afterwards.

        Meanwhile, it raises `TimeoutError` if the input pauses for longer than `max_pause_s`.
        """
        spool = self._files.enter_context(tempfile.SpooledTemporaryFile(_SPOOL_BYTES))  # noqa: SIM115
        blocks = _blocks_of(self._rest)

        def copied() -> Iterator[bytes]:
            # BEGIN has no result to wait for. The next block may also be in a buffer, where `select` does not see it.
            if b"".join(self._head).strip() != FIRST_STATEMENT.encode():
                _wait_for_input(self._stream, max_pause_s)
            for block in blocks:
                spool.write(block)
                yield block
                _wait_for_input(self._stream, max_pause_s)

        self._rest = _stream_of(copied())
        try:
            yield
        finally:
            spool.seek(0)
            self._rest = _stream_of(chain(_blocks_of(spool), blocks))

    def close(self) -> None:
        self._files.close()

    def copy_to(self, file: IO[bytes]) -> None:
        """Copies a database."""
        shutil.copyfileobj(self._rest, file)


def _stream_of(blocks: Iterator[bytes]) -> IO[bytes]:
    return io.BufferedReader(_Blocks(blocks), _BLOCK_BYTES)


def _blocks_of(stream: IO[bytes]) -> Iterator[bytes]:
    """Yields the bytes as they arrive."""
    return iter(partial(getattr(stream, "read1", stream.read), _BLOCK_BYTES), b"")


def _wait_for_input(stream: IO[bytes], timeout: float | None) -> None:
    """Raises `TimeoutError` unless more input, or its end, arrives in time. Without a timeout, it leaves that to the read."""
    if timeout is None:
        return
    with suppress(io.UnsupportedOperation):  # the stream is in memory
        if not select.select([stream], [], [], timeout)[0]:
            raise TimeoutError


def _peek(stream: IO[bytes]) -> tuple[bytes, Iterator[bytes]]:
    """Returns the start of a stream, and all its bytes. A program that drives the shell may wait after each line."""
    head = stream.readline(_HEAD_BYTES)
    return head, chain([head], _blocks_of(stream))


def _regular_file(stream: IO[bytes]) -> tuple[os.stat_result | None, Path | None]:
    """Returns the status and the real path of the file behind a stream. Linux also knows those of a redirected stdin."""
    try:
        status = os.fstat(stream.fileno())
    except OSError:
        return None, None
    if not stat.S_ISREG(status.st_mode) or stream.tell():
        return None, None
    for name in (f"/proc/self/fd/{stream.fileno()}", str(stream.name)):
        path = Path(os.path.realpath(name))
        if path.parent != Path("/dev/fd") and os.path.exists(path) and os.path.samestat(status, path.stat()):
            return status, path
    return status, None
