"""Connecting to running nodes: addresses, certificates, and the calls that several commands share."""

import asyncio
import dataclasses
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import Any, Final

import click

from .._errors import Refused
from .._model.credentials import Credentials
from .._model.paths import check_not_key_text
from .._model.tls import TlsConfig
from .._model.url import is_url
from .._util.cancel_scope import cancel_all
from . import _endpoints
from ._exit import CliError, ExitCode, InvalidAddress, InvalidUsage, one_line
lazy from .._calls.caller import caller_of
lazy from .._client.client import RaftServiceClient

#: Marks the errors about a node's limit of connections, which have no code of their own in any release.
CONNECTION_LIMIT_ADVICE: Final = "close some (one client per process is enough)"

#: How long to wait for the other addresses if one has accepted a connection. A machine that is down never refuses one.
_PROBE_WAIT_S: Final = 0.5
_BOOTSTRAP_POLL_INTERVAL_S: Final = 0.05


def parse_addr(text: str) -> tuple[str, int]:
    """Returns host and port of an address: `host:port` or `[v6]:port`. Raises `CliError` if it is
    none."""
    check_not_key_text("ADDR", text)
    host, colon, port = text.rpartition(":")
    # Other things that are written before a port (a URL, several nodes) are refused here, because
    # the resolver would only say that they are "not known".
    wrong = not host or not port.isascii() or not port.isdigit() or any(c in "/,@" or c.isspace() for c in host)
    if not colon or wrong or not 0 < int(port) < 65536:
        raise InvalidAddress(f"{text!r}: not an address; use host:port, for example 127.0.0.1:7001", text)
    return host.strip("[]"), int(port)


def split_addrs(values: Sequence[str]) -> list[str]:
    """Returns repeated and comma-separated addresses as a list, each once, in order. A URL stands for its nodes."""
    if len(values) == 1 and is_url(values[0]):
        return list(_endpoints.parsed_url(values[0]).addrs)
    addrs = list(dict.fromkeys(part.strip() for value in values for part in value.split(",") if part.strip()))
    if not addrs:
        raise InvalidAddress("no address was given; pass the host:port of at least one node", "")
    for addr in addrs:
        parse_addr(addr)
    return addrs


#: The options that name certificates, with the names that these have in `TlsConfig`.
TLS_OPTIONS = {"--tls-cert": "cert", "--tls-key": "key", "--tls-ca": "ca", "--tls-server-name": "server_name"}


def chosen_credentials() -> Credentials:
    """Returns the credentials that the URL or the --tls options name. Without any, the engine reads its variables."""
    url = _endpoints.chosen_url()
    of_url = url.credentials if url else Credentials()
    if of_url.tls is None and of_url.is_given():
        return of_url
    return dataclasses.replace(of_url, tls=chosen_tls())


def chosen_tls(default: TlsConfig | None = None) -> TlsConfig | None:
    """Returns the certificates that the URL, the --tls options or the environment name, in that order."""
    context = click.get_current_context(silent=True)
    named: dict[str, Any] = (context.find_root().obj or {}).get("tls", {}) if context else {}
    url = _endpoints.chosen_url()
    tls = (url.credentials.tls if url else None) or _tls_of_options(named) or default
    # Other certificates must not lift a restriction of the configuration file.
    if tls and default and default.roles:
        tls = dataclasses.replace(tls, roles=default.roles)
    if not named.get("require_role") and not (default and default.require_role):
        return tls
    if tls is None:
        raise InvalidUsage("--tls-require-role needs TLS; add --tls-cert, --tls-key and --tls-ca")
    return dataclasses.replace(tls, require_role=True)


def _tls_of_options(named: Mapping[str, Any]) -> TlsConfig | None:
    given = {name: named[name] for name in TLS_OPTIONS.values() if named.get(name)}
    if not given:
        return None
    for option, name in TLS_OPTIONS.items():
        if name not in given and name != "server_name":
            raise InvalidUsage(f"{option} is missing: --tls-cert, --tls-key and --tls-ca must be used together")

    return TlsConfig.from_dict(given)


async def probe(addr: str, timeout: float) -> None:
    """Raises `CliError` immediately if nothing is listening at the address. The client would otherwise retry until
    its deadline, which suits an application but not a person who mistyped a port."""
    host, port = parse_addr(addr)
    try:
        async with asyncio.timeout(timeout):
            _, writer = await asyncio.open_connection(host, port)
    except TimeoutError as error:
        raise CliError(
            f"{addr}: no answer within {timeout:g} s; check the address and the network, or raise --timeout",
            ExitCode.NO_CONNECTION,
        ) from error
    except OSError as error:
        reason = error.strerror or one_line(error)
        if error.errno and reason.startswith("Connect call failed"):
            reason = os.strerror(error.errno)  # asyncio's text names the address a second time, in place of the reason
        if isinstance(error, ConnectionRefusedError) or "refused" in reason.lower():
            reason = "connection refused"
        raise CliError(
            f"{addr}: {reason}; is the node running, and is this its raft address?", ExitCode.NO_CONNECTION
        ) from error
    writer.close()


async def first_alive(addrs: Sequence[str], timeout: float) -> list[str]:
    """Returns the addresses at which a node listens, in the given order, and then those that are slow to connect. If
    every connection fails, raises the failure of the first."""
    probes = {addr: asyncio.ensure_future(probe(addr, timeout)) for addr in addrs}
    try:
        while True:
            done, pending = await asyncio.wait(probes.values(), timeout=_PROBE_WAIT_S)
            if alive := [addr for addr, task in probes.items() if task in done and task.exception() is None]:
                return alive + [addr for addr, task in probes.items() if task in pending]
            if not pending:
                await probes[addrs[0]]  # raises its failure
    finally:
        await cancel_all(probes.values())


@asynccontextmanager
async def connected(
    addrs: Sequence[str], timeout: float, *, session: bool = False, keep_failed: bool = False
) -> AsyncIterator[RaftServiceClient]:
    """With `keep_failed`, the client also gets the addresses that could not be reached, as its last ones."""
    alive = await first_alive(addrs, timeout)
    failed = [addr for addr in addrs if keep_failed and addr not in alive]
    credentials = chosen_credentials().arguments()
    async with RaftServiceClient.connect(*alive, *failed, session=session, **credentials) as client:
        caller_of(client).is_stale = _endpoints.reads_stale()
        yield client


@contextmanager
def on_service() -> Iterator[None]:
    """A context for commands that need a cluster of `raftify_cli serve`. If this one is another, the error says so."""

    try:
        yield
    except Refused as error:
        if error.code != "raftify.wrong_call":
            raise
        reason = one_line(error).partition(";")[0]
        cure = "this command is for nodes of `raftify_cli serve` without --sql; for other clusters, use raftify_cli sql, call or query"
        raise CliError(f"{reason}: {cure}", ExitCode.REJECTED) from error


async def transfer_leader(client: RaftServiceClient, node_id: int | None, timeout: float) -> int | None:
    """Transfers leadership. Returns the new leader's id, or None if no target was given and the new leader is not
    known yet."""
    if node_id is not None:
        await client.transfer_leader(node_id, timeout=timeout)
        return node_id
    before = await caller_of(client).cluster_status(timeout)
    await client.transfer_leader(timeout=timeout)
    now = await caller_of(client).cluster_status(timeout)
    return now.leader_id if now.term > before.term else None


def change[T](
    addr: str, timeout: float, call: Callable[[RaftServiceClient], Awaitable[T]], *, session: bool = False
) -> T:
    """Makes one call through a client of the nodes at `addr`, which finds the leader automatically. Within a session,
    a command is applied at most once, however often it is retried."""

    async def work() -> T:
        async with connected(split_addrs([addr]), timeout, session=session) as client:
            return await call(client)

    return asyncio.run(work())


async def after_bootstrap[T](timeout: float, ask: Callable[[float], Awaitable[T]]) -> T:
    """Retries a call while a new cluster has no state yet. `ask` gets the seconds that are left."""
    begun = time.monotonic()
    while True:
        left = max(0.0, begun + timeout - time.monotonic())
        try:
            return await ask(left)
        except Refused as error:
            if error.code != "raftify.no_state" or left <= _BOOTSTRAP_POLL_INTERVAL_S:
                raise
        await asyncio.sleep(_BOOTSTRAP_POLL_INTERVAL_S)
