"""The commands for running nodes, over `RaftServiceClient`: the status of one node, the members, and
changes of the cluster. The state of the whole cluster is in `_status`."""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Any, TypeVar

import click

from .._util.cancel_scope import within_seconds
from . import _render
from ._exit import CliError, ExitCode, one_line

if TYPE_CHECKING:
    from raftify_ffi import RaftServiceClient, TlsConfig

T = TypeVar("T")
Status = Mapping[str, Any]


def parse_addr(text: str) -> tuple[str, int]:
    """Returns host and port of an address: `host:port` or `[v6]:port`. Raises `CliError` if it is
    none."""
    host, colon, port = text.rpartition(":")
    # Other things that are written before a port (a URL, several nodes) are refused here, because
    # the resolver would only say that they are "not known".
    wrong = not host or not port.isascii() or not port.isdigit() or any(c in "/,@" or c.isspace() for c in host)
    if not colon or wrong or not 0 < int(port) < 65536:
        raise CliError(f"{text!r}: not an address; write host:port, for instance 127.0.0.1:7001", ExitCode.USAGE)
    return host.strip("[]"), int(port)


def split_addrs(values: Sequence[str]) -> list[str]:
    """Returns repeated and comma-separated addresses as a list, each once, in order."""
    addrs = list(dict.fromkeys(part.strip() for value in values for part in value.split(",") if part.strip()))
    if not addrs:
        raise CliError("no address; give at least one node's host:port", ExitCode.USAGE)
    for addr in addrs:
        parse_addr(addr)
    return addrs


#: The options that name certificates, with the names that these have in `TlsConfig`.
TLS_OPTIONS = {"--tls-cert": "cert", "--tls-key": "key", "--tls-ca": "ca", "--tls-server-name": "server_name"}


def chosen_tls() -> TlsConfig | None:
    """Returns the certificates that the command line or the environment names, or None."""
    context = click.get_current_context(silent=True)
    named: dict[str, str | None] = (context.find_root().obj or {}).get("tls", {}) if context else {}
    given = {name: named[name] for name in TLS_OPTIONS.values() if named.get(name)}
    if not given:
        return None
    for option, name in TLS_OPTIONS.items():
        if name not in given and name != "server_name":
            raise CliError(f"{option} is missing: --tls-cert, --tls-key and --tls-ca go together", ExitCode.USAGE)
    from raftify_ffi import TlsConfig

    return TlsConfig.from_dict(given)


async def probe(addr: str, timeout: float) -> None:
    """Raises `CliError` at once if nobody listens at the address. The client itself would go on
    trying until its deadline. That is right for a program, and wrong for a person who mistyped a
    port."""
    host, port = parse_addr(addr)
    try:
        _, writer = await within_seconds(timeout, asyncio.open_connection(host, port))
    except (TimeoutError, asyncio.TimeoutError) as error:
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
    """Returns the addresses at which a node listens, in the given order. If there are none, raises
    the failure of the first."""
    outcomes = await asyncio.gather(*(probe(addr, timeout) for addr in addrs), return_exceptions=True)
    failures = [outcome for outcome in outcomes if isinstance(outcome, BaseException)]
    if len(failures) == len(addrs):
        raise failures[0]
    return [addr for addr, outcome in zip(addrs, outcomes, strict=True) if outcome is None]


@asynccontextmanager
async def connected(addrs: Sequence[str], timeout: float, *, session: bool = False) -> AsyncIterator[RaftServiceClient]:
    alive = await first_alive(addrs, timeout)
    from raftify_ffi import RaftServiceClient

    async with RaftServiceClient.connect(*alive, tls=chosen_tls(), session=session) as client:
        yield client


@contextmanager
def on_service() -> Iterator[None]:
    """A context for commands that need a cluster of `raftify_cli serve`. If this one is another, the error says so."""
    from .._errors import Refused

    try:
        yield
    except Refused as error:
        if error.code != "raftify.wrong_call":
            raise
        raise CliError(
            f"{one_line(error).partition(';')[0]}: this command is for nodes of `raftify_cli serve`; for others there are: raftify_cli call, query and sql",
            ExitCode.REJECTED,
        ) from error


def run(work: Awaitable[T]) -> T:
    async def body() -> T:
        return await work

    return asyncio.run(body())


async def members_of(client: RaftServiceClient, timeout: float) -> dict[int, str]:
    status: Status = json.loads(await client.debug_node(timeout=timeout))
    addresses = {int(key): str(peer["addr"]) for key, peer in (status.get("peers") or {}).items()}
    addresses[status["node_id"]] = status["addr"]
    return {id_: addresses[id_] for id_ in (*status["voters"], *status["learners"]) if id_ in addresses}


async def add_member(client: RaftServiceClient, node_id: int, addr: str, learner: bool, timeout: float) -> None:
    """Adds a member. If its node does not run yet, the error says that it is a learner and when it
    becomes a voter."""
    from raftify_ffi import RaftTimeout

    try:
        await client.members.add(node_id, addr, learner=learner, timeout=timeout)
    except RaftTimeout as error:
        if learner or not error.committed:
            raise
        raise CliError(
            f"node {node_id} at {addr} is a learner so far: it has not caught up within {timeout:g} s; it becomes a voter by "
            "itself as soon as it runs there and has",
            ExitCode.TIMEOUT,
        ) from error


async def replace_member(client: RaftServiceClient, old_id: int, node_id: int, addr: str, timeout: float) -> None:
    """Removes one member and adds another in the same step. If that was done before, nothing is left
    to do."""
    from raftify_ffi import RaftTimeout

    members = await members_of(client, timeout)
    if old_id not in members:
        if members.get(node_id) == addr:
            return
        known = ", ".join(f"{one} at {its}" for one, its in members.items())
        raise CliError(f"node {old_id} is no member; the members are {known}", ExitCode.REJECTED)
    try:
        await client.members.replace(old_id, node_id, addr, timeout=timeout)
    except RaftTimeout as error:
        if not error.committed:
            raise
        raise CliError(
            f"node {old_id} is removed, and node {node_id} at {addr} is a learner so far: it has not caught up within {timeout:g} s; it "
            "becomes a voter by itself as soon as it runs there and has",
            ExitCode.TIMEOUT,
        ) from error


async def remove_member(client: RaftServiceClient, node_id: int, timeout: float) -> bool:
    """Removes a member. Returns whether the node was one."""
    was_member = node_id in await members_of(client, timeout)
    await client.members.remove(node_id, timeout=timeout)
    return was_member


async def transfer_leader(client: RaftServiceClient, node_id: int | None, timeout: float) -> int | None:
    """Hands the leadership over. Returns the id of the new leader, or None if nobody was named and the
    new one is not known yet."""
    if node_id is not None:
        await client.transfer_leader(node_id, timeout=timeout)
        return node_id
    before = await client.status(timeout=timeout)
    await client.transfer_leader(timeout=timeout)
    now = await client.status(timeout=timeout)
    return now.leader_id if now.term > before.term else None


async def node_status(addr: str, timeout: float) -> dict[str, Any]:
    from raftify_ffi import ConnectionFailed, NoLeader, RaftTimeout, TlsError

    async with connected([addr], timeout) as client:
        try:
            status: dict[str, Any] = json.loads(await client.debug_node(timeout=timeout))
        except TlsError:
            raise
        except (ConnectionFailed, NoLeader, RaftTimeout) as error:  # one class for each moment at which time is up
            raise CliError(
                f"{addr}: something listens there, and has given no answer of a node within {timeout:g} s; does the node hang, or is "
                "this the port of another program?",
                ExitCode.NO_CONNECTION,
            ) from error
        return status


# ---- one node --------------------------------------------------------------------------------------------------------


def peer_rows(status: Status) -> list[list[object]]:
    """Returns a table row for each member, as this node knows them. Only the leader knows match and
    lag."""
    peers: Mapping[str, Mapping[str, Any]] = status.get("peers") or {}
    rows: list[list[object]] = []
    for key in sorted(peers, key=int):
        peer = peers[key]
        kind = "learner" if int(key) in (status.get("learners") or []) else "voter"
        connected_ = "yes" if peer.get("connected") else "no"
        seen = peer.get("last_seen")
        since = None if seen is None else f"{seen:.1f} s"
        rows.append([int(key), peer.get("addr"), kind, connected_, peer.get("match_index"), peer.get("lag"), since])
    return rows


def show_node(addr: str, timeout: float, output: str | None) -> None:
    status = run(node_status(addr, timeout))
    if _render.wants_json(output):
        _render.print_json(status)
        return
    console = _render.console()
    plain = {key: value for key, value in status.items() if key != "peers"}
    console.print(_render.fields(f"node {status.get('node_id')} at {addr}", plain))
    console.print(
        _render.table("peers", ("id", "addr", "kind", "connected", "match", "lag", "seen"), peer_rows(status))
    )


# ---- the cluster -----------------------------------------------------------------------------------------------------


def show_members(addrs: Sequence[str], timeout: float, output: str | None) -> None:
    async def work() -> dict[str, Any]:
        async with connected(addrs, timeout) as client:
            status: dict[str, Any] = json.loads(await client.debug_node(timeout=timeout))
            return status

    status = run(work())
    addresses = {int(key): peer.get("addr") for key, peer in (status.get("peers") or {}).items()}
    addresses[status["node_id"]] = status["addr"]
    members: list[dict[str, Any]] = [
        {"id": id_, "addr": addresses.get(id_), "kind": kind, "leader": id_ == status["leader_id"]}
        for kind in ("voter", "learner")
        for id_ in sorted(status[kind + "s"])
    ]
    if _render.wants_json(output):
        _render.print_json({"term": status["term"], "leader_id": status["leader_id"], "members": members})
        return
    rows = [[m["id"], m["addr"], m["kind"], "*" if m["leader"] else ""] for m in members]
    _render.console().print(_render.table(None, ("id", "addr", "kind", "leader"), rows))


def change(
    addrs: Sequence[str], timeout: float, call: Callable[[RaftServiceClient], Awaitable[T]], *, session: bool = False
) -> T:
    """Makes one call with a client of these nodes. The client finds the leader by itself. Within a session
    a command is applied once, however often it has to be sent."""

    async def work() -> T:
        async with connected(addrs, timeout, session=session) as client:
            return await call(client)

    return run(work())
