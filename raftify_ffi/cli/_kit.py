"""The commands for the kit (`raftify_ffi.kit`). `serve` runs a node with all of its primitives. `lock` and `elect`
run a program while holding a lock or leadership."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from .._errors import StorageError
from .._model.paths import expand_path
from .._model.quota import default_quota
from . import _arguments, _cluster, _render
from ._exit import CliError, ExitCode
from ._import import parse_peers
from ._program_signals import ProgramSignals
from ._programs import typed_program
from ._quota import Size

if TYPE_CHECKING:
    from ..kit import Shared

#: The name of the token in the program's environment.
_TOKEN_VARIABLE: Final = "RAFTIFY_TOKEN"
#: The seconds within which a node has to accept the first connection.
_CONNECT_TIMEOUT_S: Final = 5.0
#: The address of a node that is started without any.
_DEFAULT_PEERS: Final = "1=127.0.0.1:7001"


@click.command("serve", short_help="Run a node of a coordination service, or of an SQL database.")
@click.option(
    "--id", "node_id", type=click.IntRange(1, 2**64 - 1), default=1, show_default=True, help="Id of this node."
)
@click.option(
    "--peers",
    multiple=True,
    metavar="ID=HOST:PORT,...",
    help=f"All nodes, including this one. Use the same list on every machine.  [default: {_DEFAULT_PEERS}]",
)
@click.option(
    "--log-dir",
    type=click.Path(),
    callback=_arguments.not_a_stream,
    help="Parent of the node's directory.  [default: ./logs]",
)
@click.option(
    "--config",
    "file",
    type=click.Path(),
    callback=_arguments.path,
    help="TOML file with settings, and the nodes in [initial_peers].",
)
@click.option(
    "--state-quota",
    type=Size("none"),
    help="Reject writes once the state has this size, such as 2GiB, or `none`.  [default: about a third of the memory; none with --sql]",
)
@click.option("--sql", is_flag=True, help="Serve an SQLite database instead of the kit. Use it on every node.")
def _serve(
    node_id: int, peers: tuple[str, ...], log_dir: str | None, file: str | None, state_quota: int | None, sql: bool
) -> None:
    """Run a node of a coordination service for locks, elections, queues and the rest of the kit:

        raftify_cli serve --id 1 --peers 1=ann:7001,2=bob:7001,3=eve:7001

    Run the same command with --id 2 and --id 3 to start the other nodes. Applications connect with raftify_ffi.kit.
    Without --peers, it runs a single node for experiments, and does not start on the data of a node with another
    address.

    With --sql, the cluster is a replicated SQLite database for raftify_cli sql, raftify_ffi.dbapi and SQLAlchemy.
    The node keeps its copy in sql-ID/data.db in --log-dir.

    Ctrl-C shuts the node down gracefully.
    """
    from .. import Config, kit, run

    try:
        config = Config() if file is None else Config.from_toml(file)
    except OSError as error:
        raise CliError(f"{file}: {error.strerror}; check the path", ExitCode.USAGE) from None
    if log_dir is not None:
        config.log_dir = log_dir
    config.tls = _cluster.chosen_tls() or config.tls
    if not peers and not config.initial_peers:
        _check_default_peers(config.log_dir, node_id)
        peers = (_DEFAULT_PEERS,)
    nodes = parse_peers(peers)
    if state_quota is not None:
        config.state_quota = state_quota
    elif config.state_quota is None and not sql:
        config.state_quota = default_quota(_local_members(nodes or config.initial_peers or {}, node_id))
    database = _database_path(config.log_dir, node_id, sql)
    store: Any = kit.SqliteStore(database) if sql else kit.SharedState()
    run(store, nodes=nodes or None, node_id=node_id, config=config)


def _database_path(log_dir: str, node_id: int, sql: bool) -> Path:
    """Returns the file of an SQL node. Raises `CliError` if `log_dir` holds the other kind of node."""
    own = f"node-{node_id}"
    parent = Path(expand_path("log_dir", log_dir, holding=own))
    directory = parent / f"sql-{node_id}"
    if not sql and directory.exists():
        raise CliError(f"{parent} holds an SQL node; add --sql, or use another --log-dir", ExitCode.USAGE)
    if sql and not directory.exists():
        if any((parent / own).glob("*")):
            raise CliError(
                f"{parent / own} was not created with --sql; use another --log-dir, or if you restored it from a backup "
                f"of an SQL cluster, create the directory {directory}",
                ExitCode.USAGE,
            )
        directory.mkdir(mode=0o700, parents=True)
    return directory / "data.db"


def _local_members(nodes: Mapping[int, str], node_id: int) -> int:
    """Returns how many members run on this node's host, and therefore share its memory."""
    hosts = {member: str(addr).rpartition(":")[0] for member, addr in nodes.items()}
    return max(1, list(hosts.values()).count(hosts.get(node_id, "")))


def _check_default_peers(log_dir: str, node_id: int) -> None:
    """Raises `CliError` if `log_dir` holds a cluster member that the default of --peers does not describe.

    A node announces the address it was started with to its cluster, so a default must never replace a stored one.
    """
    from .._ffi.log_inspection import inspect

    own = f"node-{node_id}"
    parent = Path(expand_path("log_dir", log_dir, holding=own))
    for directory in [parent / own] if (parent / own).exists() else sorted(parent.glob("node-*")):
        try:
            found = inspect(directory, limit=0)
        except StorageError:
            continue  # the node reports a damaged directory of its own when it starts
        stored_id, members = found["identity"]["node_id"], found["membership"]["members"]
        addr = members.get(str(stored_id))
        if addr and f"{stored_id}={addr}" != _DEFAULT_PEERS:
            peers = ",".join(f"{member}={members[member]}" for member in sorted(members, key=int))
            raise CliError(
                f"{directory} holds node {stored_id} at {addr}, but --peers defaults to {_DEFAULT_PEERS}; to start that node, "
                f"add --id {stored_id} --peers {peers}; for a new cluster, use another --log-dir",
                ExitCode.USAGE,
            )


# ---- a program that has something for a while ----------------------------------------------------------------------------------------


def _runs_a_program(function: Callable[..., Any]) -> Callable[..., Any]:
    """Adds the arguments of a command that runs another program."""
    for add in (
        click.argument("program", metavar="PROGRAM [ARGUMENT]...", nargs=-1, required=True, type=click.UNPROCESSED),
        click.argument("name"),
        click.argument("addr", metavar="ADDR[,ADDR...]"),
        click.option(
            "--ttl",
            default="10s",
            show_default=True,
            metavar="TIME",
            help="Lease TTL: how long after the last renewal another client may take over. Examples: 90, 15m, 1h.",
        ),
    ):
        function = add(function)
    return function


@click.command(
    "lock",
    short_help="Run a program while holding a distributed lock.",
    context_settings={"allow_interspersed_args": False},
)
@click.option(
    "--timeout",
    type=click.FloatRange(min=0),
    metavar="SECONDS",
    help="Give up if the lock is not acquired within this time; 0 does not wait. Default: wait indefinitely.",
)
@_runs_a_program
def _lock(addr: str, name: str, program: tuple[str, ...], ttl: str, timeout: float | None) -> int:
    """Acquire the lock NAME, and run a program while holding it:

        raftify_cli lock 10.0.0.1:7001 report -- ./report.sh --all

    The program gets its fencing token in RAFTIFY_TOKEN. If the lock is lost, the program and its child processes are
    killed. The exit code is the program's, or 7 if the lock was not acquired, or 1 if it was lost.

    Options go before ADDR. ADDR is a node of `raftify_cli serve`.
    """

    async def work(shared: Shared, run: Callable[[int], Awaitable[int]]) -> int:
        async with shared.lock(name, ttl=ttl, timeout=timeout) as token:
            return await run(token)

    return _with_program(addr, program, work)


@click.command(
    "elect",
    short_help="Run a program while this process is the elected leader.",
    context_settings={"allow_interspersed_args": False},
)
@click.option(
    "--value",
    metavar="TEXT",
    help="Value that other clients see for the leader, such as an address.  [default: host:pid]",
)
@_runs_a_program
def _elect(addr: str, name: str, program: tuple[str, ...], ttl: str, value: str | None) -> int:
    """Run a program on one machine at a time, using leader election:

        raftify_cli elect 10.0.0.1:7001 mailer -- python mailer.py

    On other machines, the same command waits until this one exits or loses leadership. The program gets its fencing
    token in RAFTIFY_TOKEN. If leadership is lost, the program is killed, and restarted when this process is elected
    again. The exit code is the program's.

    Options go before ADDR. ADDR is a node of `raftify_cli serve`.
    """

    async def work(shared: Shared, run: Callable[[int], Awaitable[int]]) -> int:
        return await shared.election(name, value, ttl=ttl).run(run)

    return _with_program(addr, program, work)


def _with_program(
    addr: str,
    program: Sequence[str],
    work: Callable[[Shared, Callable[[int], Awaitable[int]]], Awaitable[int]],
) -> int:
    """Returns the exit code of the program, which `work` runs."""
    addrs = _cluster.split_addrs([addr])
    program = typed_program(program)

    async def connected() -> int:
        task = asyncio.current_task()
        assert task is not None
        # While the program runs, it decides what a signal means. Otherwise the signal ends the wait.
        signals = ProgramSignals(lambda: signals.is_running or task.cancel())

        async def run(token: int) -> int:
            try:
                return await signals.run(program, {_TOKEN_VARIABLE: str(token)})
            except asyncio.CancelledError:
                _render.line(f"{program[0]} was killed, because it may already be running elsewhere", err=True)
                if {signal.SIGINT, signal.SIGTERM} & {*signals.received}:
                    task.cancel()  # `elect` must not restart a program that was shutting down
                raise

        with signals:
            try:
                await _cluster.first_alive(addrs, _CONNECT_TIMEOUT_S)
                from .. import kit

                async with kit.connect(*addrs, tls=_cluster.chosen_tls()) as shared:
                    return await work(shared, run)
            except asyncio.CancelledError:
                if not signals.received:
                    raise
                return 128 + signals.received[-1]

    with _cluster.on_service():
        return _cluster.run(connected())


COMMANDS = (_serve, _lock, _elect)
