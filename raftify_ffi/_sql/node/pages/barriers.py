"""The node's side of local reads (S40): it tells applications on its host which file to read, and how current it is."""

import contextlib
import os
import socket
from collections.abc import Callable
from functools import cached_property
from pathlib import Path

from msgspec import msgpack

from ...format import ID_BYTES, BarrierReply, FileDescription, write_barrier_reply
from ..open_database import StoreSettings
from .native import Database, Reader


def host_id() -> str:
    """Identifies the running kernel. Containers that share it can also share SQLite's locks and memory."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    except OSError:
        return socket.gethostname()


class Barriers:
    """Answers the barriers for one opening of the file."""

    def __init__(self, database: Database, settings: StoreSettings, addr: str, connect: Callable[[], Reader]) -> None:
        self._database, self._limits, self._addr, self._connect = database, settings.limits, addr, connect
        self._path = settings.path.resolve()
        self._stat = self._path.stat()

    def answer(self) -> bytes:
        """The engine calls this once all earlier acknowledged writes are applied."""
        return write_barrier_reply(BarrierReply(*self._database.position(), self._description))

    @cached_property
    def _description(self) -> bytes:
        with contextlib.closing(self._connect()) as reader, reader.ignoring_pool():
            definitions = reader.own_definitions()
        limits = self._limits
        description = FileDescription(
            addr=self._addr,
            host=host_id(),
            path=os.fsencode(self._path),
            device=self._stat.st_dev,
            inode=self._stat.st_ino,
            opening=os.urandom(ID_BYTES),
            definitions=definitions,
            max_write_memory=min(int(limits.max_write_memory), 1 << 60),
            max_write_bytes=min(int(limits.max_write_bytes), 1 << 60),
            max_value_bytes=int(limits.max_value_bytes),
            max_result_bytes=min(int(limits.max_result_bytes), 1 << 60),
            max_wal_bytes=min(int(limits.max_wal_bytes), 1 << 60),
            reserve_bytes=self._database.reserve_bytes,
            defined=reader.defined,
        )
        return msgpack.encode(description)
