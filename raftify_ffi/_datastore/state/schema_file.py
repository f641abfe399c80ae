"""The file in which a node notes the last schema of its datastore, so that a start can check it without reading the log.

It is only a hint. The check of a node that has caught up decides, so a missing or outdated file endangers no data.
"""

import zlib
from pathlib import Path
from typing import Final

import msgspec
from msgspec import msgpack

from .stored_schemas import StoredSchema

FILE_NAME: Final = "schema.bin"
_CHECKSUM_BYTES: Final = 4


def load_schema(directory: Path) -> StoredSchema | None:
    """Returns None if the file is missing or damaged."""
    try:
        data = (directory / FILE_NAME).read_bytes()
        checksum, body = data[:_CHECKSUM_BYTES], data[_CHECKSUM_BYTES:]
        return msgpack.decode(body, type=StoredSchema) if checksum == _checksum_of(body) else None
    except OSError, msgspec.MsgspecError:
        return None


def save_schema(directory: Path, stored: StoredSchema) -> None:
    """Raises `OSError`. It does not wait for a sync."""
    if load_schema(directory) == stored:
        return

    body = msgpack.encode(stored)
    path = directory / FILE_NAME
    path.unlink(missing_ok=True)  # no file is better than an outdated one, if the disk is full
    path.touch(0o600)
    path.write_bytes(_checksum_of(body) + body)


def _checksum_of(body: bytes) -> bytes:
    return zlib.crc32(body).to_bytes(_CHECKSUM_BYTES, "little")
