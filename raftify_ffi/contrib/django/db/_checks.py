"""The system checks: settings that would block the site, nodes without Django's SQL functions, and the local node."""

import sqlite3
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Any, Final

import django
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from .... import RaftError, Refused, connect_blocking, dbapi
from ...._model.credentials import Credentials
from ...._util.escape import escape
from ....dbapi._url import parse_url
from ....kit import SqliteStore
from ._functions import ON_CONNECT, add_functions
from ._settings import checked_url, is_ours, setting_name
from ._test_databases import is_real_database_in_tests

#: Most commands run the checks, so an outage must not delay them for long.
_TIMEOUT_S: Final = 2.0
_FUNCTIONS: Final = "SELECT name FROM pragma_function_list"


def check_databases(databases: Iterable[str] | None = None, **_: object) -> list[checks.CheckMessage]:
    messages: list[checks.CheckMessage] = []
    for connection in filter(
        is_ours, (connections[alias] for alias in (connections if databases is None else databases))
    ):
        messages += _check_atomic_requests(connection)
        if not is_real_database_in_tests(connection):
            messages += _check(connection)
    for message in messages:
        message.msg = escape(message.msg)  # addresses and errors come from the nodes
    return messages


def _check_atomic_requests(connection: Any) -> Iterator[checks.CheckMessage]:
    settings = connection.settings_dict
    if settings["ATOMIC_REQUESTS"] and str(settings["OPTIONS"].get("transaction_mode")).upper() != "DEFERRED":
        yield checks.Warning(
            f"{setting_name(connection)} has ATOMIC_REQUESTS with immediate transactions. Every request takes the only "
            'write lock, even if it only reads, so one slow page makes the others fail with "database is locked".',
            "Remove ATOMIC_REQUESTS, and use transaction.atomic() in the views that write. Or set "
            "OPTIONS['transaction_mode'] to 'DEFERRED', with which a request's first write fails if another has committed "
            "since its first read. Or mark the views that only read with transaction.non_atomic_requests, and add "
            "raftify.W003 to SILENCED_SYSTEM_CHECKS.",
            id="raftify.W003",
        )


def _check(connection: Any) -> Iterator[checks.CheckMessage]:
    """Asks every member, because any of them can become the leader or answer a query."""
    name = setting_name(connection)
    try:
        cluster = parse_url(url := checked_url(connection))
        credentials = cluster.credentials.arguments()
        with closing(connect_blocking(*cluster.addrs, allow_in_event_loop=True, **credentials)) as client:
            status = client.status(timeout=_TIMEOUT_S)
    except ImproperlyConfigured as error:
        yield checks.Error(str(error), id="raftify.E001")
        return
    except RaftError as error:
        hint = "Start the nodes with `raftify_cli serve --sql`, or correct their addresses."
        yield checks.Warning(f"The cluster of {name} could not be checked: {error}", hint, id="raftify.W001")
        return
    peers = {id: peer.addr for id, peer in status.peers.items() if peer.addr}
    members = dict(sorted({status.node_id: status.addr, **peers}.items()))
    with ThreadPoolExecutor() as pool:
        answers = list(pool.map(partial(_functions_of, cluster.credentials), members.values()))
    needed, start = _needed_functions(), f"with `raftify_cli serve --sql --on-connect {ON_CONNECT}`"
    for (id, addr), found in zip(members.items(), answers):
        node = f"Node {id} of {name}, at {addr},"
        if isinstance(found, Refused) and found.code == "raftify.wrong_call":
            hint = f"Use a cluster that you have started {start}."
            yield checks.Error(f"{node} has no SQL database.", hint, id="raftify.E002")
        elif isinstance(found, RaftError):
            hint = "Run `raftify_cli health` to see the state of the cluster."
            yield checks.Warning(f"{node} could not be checked: {found}", hint, id="raftify.W001")
        elif not any(function.startswith("django_") for function in found):
            yield checks.Error(f"{node} lacks Django's SQL functions.", f"Restart it {start}.", id="raftify.E003")
        elif missing := ", ".join(sorted(needed - found)):
            hint = f"Give it Django {django.__version__} and this version of Python, and restart it."
            yield checks.Warning(f"{node} lacks the SQL functions {missing}.", hint, id="raftify.W002")
    if cluster.local is not None:
        yield from _check_local_node(name, url)


def _check_local_node(name: str, url: str) -> Iterator[checks.CheckMessage]:
    try:
        with closing(dbapi.connect(url, _TIMEOUT_S)) as db:
            db.check_local()
    except sqlite3.ProgrammingError as error:  # its text names the cure
        yield checks.Error(f"{name} cannot read locally: {error}", id="raftify.E004")
    except sqlite3.OperationalError as error:
        hint = "Queries go over the network meanwhile. Run `raftify_cli health` to see the state of the cluster."
        yield checks.Warning(f"{name} cannot read locally for now: {error}", hint, id="raftify.W004")


def _functions_of(credentials: Credentials, addr: str) -> set[str] | RaftError:
    try:
        with closing(connect_blocking(addr, **credentials.arguments())) as client:
            client.status(timeout=_TIMEOUT_S)  # unlike a query, it never goes to another member
            return {name for (name,) in SqliteStore.on(client).query(_FUNCTIONS, level="stale", timeout=_TIMEOUT_S)}
    except RaftError as error:
        return error


def _needed_functions() -> set[str]:
    with closing(sqlite3.connect(":memory:")) as db:
        own = f"{_FUNCTIONS} WHERE NOT builtin"
        before = set(db.execute(own))
        add_functions(db)
        return {name for (name,) in set(db.execute(own)) - before}
