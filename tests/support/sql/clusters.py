"""Helpers for clusters of `SqliteStore`."""

import hashlib
import sqlite3
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

from raftify_ffi import RaftServiceClient
from raftify_ffi._calls.caller import caller_of
from raftify_ffi._sql.client.sessions import Session, Settings
from raftify_ffi._sql.format import Request, read_request
from raftify_ffi.kit import SqliteStore
from support.harness import url_of
from support.polling import TIMEOUT
from support.sql.database_files import connect_beside_node

Send = Callable[[], Awaitable[bytes]]


def connect(*addrs: str, **options: str) -> RaftServiceClient:
    return RaftServiceClient.connect(url_of(addrs), **options)


def session_of(client: RaftServiceClient) -> Session:
    return Session(Settings([], lock_timeout=TIMEOUT, statement_timeout=TIMEOUT), caller_of(client))


def intercept(client: RaftServiceClient, network: Callable[[Request, Send], Awaitable[bytes]]) -> None:
    """Passes the requests of the client's transactions through `network`."""
    caller = caller_of(client)
    propose = type(caller).propose

    async def intercepted(data: bytes, *arguments: Any, **named: Any) -> bytes:
        send, request = partial(propose, caller, data, *arguments, **named), read_request(data)
        return await (send() if request is None else network(request, send))

    caller.propose = intercepted


def rows_of(path: Path) -> list[str]:
    """Returns what a file has, without the library's own table."""
    with closing(connect_beside_node(path)) as db:
        return [line for line in db.iterdump() if "_raftify" not in line]


def pages_of(path: Path) -> str:
    """Returns a hash of a file's pages, without the header, which has fields that each node sets for itself."""
    copy = path.with_suffix(".copy")
    with closing(connect_beside_node(path)) as db, closing(sqlite3.connect(copy)) as target:
        db.backup(target)
    data = copy.read_bytes()
    copy.unlink()
    return hashlib.sha256(data[100:]).hexdigest()


def stores(directory: Path) -> Callable[[int], SqliteStore]:
    return lambda node_id: SqliteStore(directory / f"{node_id}.db")
