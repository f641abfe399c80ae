"""The command `serve`, which runs a node with the kit or an SQLite database."""

import resource
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from .._capacity.host import mapped_limits
from .._capacity.plan import DiskPlan, NodePlan
from .._errors import StorageError
from .._model.address import checked_address, checked_node_id
from .._model.paths import expand_path
from .._model.store_kind import KIT_STORE, SQL_STORE
from .._util.allocator import unmap_large_buffers, use_small_threads
from . import _arguments, _cluster, _decode
from ._endpoints import DEFAULT_ADDR
from ._exit import InvalidUsage
from ._import import parse_peers
from ._options import Seconds
from ._quota import Size
from ._serve_logs import logging_to_stderr
from ._serve_options import IdOrHostname, ServeCommand, id_from_hostname, read_config
from ._variables import VariableOption, check_variables
lazy from .. import Config, kit, run
lazy from .._bridge.stored_kind import other_kind
lazy from .._ffi.offline import inspect
lazy from .._model.config import SQL_DURATIONS, SQL_SIZES, credentials_of

_DEFAULT_PEERS: Final = f"1={DEFAULT_ADDR}"
_option: Final = partial(click.option, cls=VariableOption)
#: The limit on open files that `serve` asks for.
_OPEN_FILES: Final = 65_536


def _parse_sql_settings(ctx: click.Context, param: click.Parameter, given: tuple[str, ...]) -> dict[str, Any]:
    """Returns the keyword arguments for `SqliteStore`, which validates them."""
    settings: dict[str, Any] = {}
    for text in given:
        name, _, value = text.partition("=")
        if name in SQL_DURATIONS:
            settings[name] = value
        elif name in SQL_SIZES:
            settings[name] = Size().convert(value, param, ctx)
        elif name == "skip_schema_check":
            settings[name] = click.BOOL.convert(value or "true", param, ctx)
        elif name == "versions":
            settings[name] = [version.strip() for version in value.split(",")]
        else:
            names = ", ".join((*SQL_DURATIONS, *SQL_SIZES, "skip_schema_check"))
            raise click.BadParameter(f"{name!r} is not a setting; use NAME=VALUE with {names} or versions")
    return settings


@click.command("serve", cls=ServeCommand, short_help="Run a node of a coordination service, or of an SQL database.")
@_option(
    "--id",
    "node_id",
    type=IdOrHostname(1, 2**64 - 1),
    metavar="ID",
    default=1,
    help="Id of this node, or `hostname` to derive it from a host name such as raftify-0.  [default: id in the table [raft] of --config, or 1]",
)
@_option(
    "--peers",
    multiple=True,
    metavar="ID=HOST:PORT,...",
    help=f"All nodes, including this one. Use the same list on every machine.  [default: {_DEFAULT_PEERS}]",
)
@_option(
    "--listen-addr",
    metavar="HOST:PORT",
    help="Address to listen on, such as 0.0.0.0:7001 in a container or behind NAT.  [default: this node's address in --peers]",
)
@_option(
    "--secret-file",
    type=click.Path(),
    callback=_arguments.not_a_stream,
    help="File with the cluster's secret, from `raftify_cli secret new`.  [default: $RAFTIFY_SECRET_FILE, or the secret in $RAFTIFY_SECRET]",
)
@_option(
    "--insecure",
    is_flag=True,
    help="Accept callers without a credential, who can then read and change everything.  [default: $RAFTIFY_INSECURE]",
)
@_option(
    "--log-dir",
    type=click.Path(),
    callback=_arguments.not_a_stream,
    help="Parent of the node's directory.  [default: ./logs]",
)
@_option(
    "--config",
    "file",
    type=click.Path(),
    is_eager=True,
    callback=read_config,
    help="TOML file with settings, the nodes in [initial_peers], and these options in [serve].",
)
@_option(
    "--state-quota",
    type=Size("none"),
    help="Reject writes once the state has this size, such as 2GiB, or `none`.  [default: about a third of the memory; with --sql, a fifth of the disk]",
)
@_option("--sql", is_flag=True, help="Serve an SQLite database instead of the kit. Use it on every node.")
@_option(
    "--sql-setting",
    "sql_settings",
    multiple=True,
    metavar="NAME=VALUE",
    callback=_parse_sql_settings,
    help="A setting of SqliteStore, such as write_timeout=5m or max_write_bytes=4GiB. Repeat it for each one.",
)
@_option(
    "--on-connect",
    metavar="MODULE:FUNCTION",
    help="With --sql: a function that defines SQL functions, aggregates and collations on each connection.",
)
@_option(
    "--extension",
    "extensions",
    multiple=True,
    metavar="PATH",
    help="With --sql: a native SQLite extension to load. It runs as trusted code in the node. Repeat it for each one.",
)
@_option(
    "--drain-timeout",
    type=Seconds(min=0),
    help="With --sql: how long a leader waits for the open transaction before it stops or transfers leadership.  [default: 5]",
)
@_option(
    "--election-timeout",
    type=Seconds(min=0),
    help="How long a leader may be silent before it is replaced. Use the same value on all nodes.  [default: 1]",
)
@_option(
    "--http",
    metavar="HOST:PORT",
    help="Serve /metrics, /healthz, /readyz and a read-only status page here, without authentication or TLS.  [default: off]",
)
@_option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"], case_sensitive=False),
    default="info",
    show_default=True,
    help="Lowest level to log.",
)
@_option(
    "--log-format",
    type=click.Choice(["text", "json"], case_sensitive=False),
    default="text",
    show_default=True,
    help="Format of the log on stderr. JSON has one object per line.",
)
def _serve(
    node_id: int | str,
    peers: tuple[str, ...],
    listen_addr: str | None,
    secret_file: str | None,
    insecure: bool,
    log_dir: str | None,
    file: dict[str, Any],
    state_quota: int | None,
    sql: bool,
    sql_settings: dict[str, Any],
    on_connect: str | None,
    extensions: tuple[str, ...],
    drain_timeout: float | None,
    election_timeout: float | None,
    http: str | None,
    log_level: str,
    log_format: str,
) -> None:
    """Run a node of a coordination service for locks, elections, queues and the rest of the kit:

        raftify_cli serve --id 1 --peers 1=ann:7001,2=bob:7001,3=eve:7001

    Run the same command with --id 2 and --id 3 to start the other nodes. All of them need the same RAFTIFY_SECRET,
    unless they listen only on loopback. Applications connect with raftify_ffi.kit. Without --peers, it runs a single
    node for experiments, and does not start on the data of a node with another address.

    With --sql, the cluster is a replicated SQLite database for raftify_cli sql, raftify_ffi.dbapi and SQLAlchemy.
    The node keeps its copy in sql-ID/data.db in --log-dir.

    Each option has an environment variable and a key in the table [serve] of --config: --log-dir is
    RAFTIFY_SERVE_LOG_DIR and log_dir. The command line takes precedence, then the environment, then the file.
    For certificates, see raftify_cli --help. An unknown RAFTIFY_ variable gets a warning, or an error if it looks like
    a secret or a TLS setting that the node would run without.

    Ctrl-C, SIGTERM and SIGHUP shut the node down gracefully. To keep it running after you log out, use nohup.
    """
    if sql_settings and not sql:
        raise click.UsageError("--sql-setting needs --sql")
    if extensions and not sql:
        raise click.UsageError("--extension needs --sql")
    if on_connect is not None:
        if not sql:
            raise click.UsageError("--on-connect needs --sql")
        expected = "module:function, for instance myapp.db:add_functions"
        sql_settings["on_connect"] = _decode.imported("--on-connect", on_connect, expected)
    if http is not None:
        checked_address(http, "--http")
    if listen_addr is not None:
        file = {**file, "listen_addr": checked_address(listen_addr, "--listen-addr")}
    with logging_to_stderr(log_level, as_json=log_format == "json"):
        context = click.get_current_context()
        # The default of `max_proposal_size` depends on the members, so the other limits are compared with it below.
        config = Config.from_dict({"max_proposal_size": 1, **file})
        if context.get_parameter_source("node_id") is ParameterSource.DEFAULT:
            node_id = checked_node_id(config.raft_config.id or 1, "raft.id")
        if isinstance(node_id, str):
            node_id = id_from_hostname(parse_peers(peers) or config.initial_peers or {})
        if log_dir is not None:
            config.log_dir = log_dir
        if drain_timeout is not None:
            config.drain_timeout = drain_timeout
        if election_timeout is not None:
            config.raft_config = replace(config.raft_config, election_timeout=election_timeout, election_tick=None)
            config.validate()
        if secret_file is not None:
            config.secret, config.secret_file = None, secret_file
        if context.get_parameter_source("insecure") is not ParameterSource.DEFAULT:
            config.insecure = insecure
        config.tls = _cluster.chosen_tls(config.tls)
        check_variables(context, credentials_of(config))
        if not peers and not config.initial_peers:
            _check_default_peers(config.log_dir, node_id)
            peers = (_DEFAULT_PEERS,)
        nodes = parse_peers(peers)
        database = _database_path(config.log_dir, node_id, sql)
        plan = NodePlan.of_node(node_id, nodes or config.initial_peers or {}, sql, config.disk_reserve)
        if "max_proposal_size" not in file:
            config.max_proposal_size = plan.memory.max_proposal_size
            config.validate()
        if state_quota is not None:
            config.state_quota = state_quota
        elif config.state_quota is None:
            config.state_quota = _default_sql_quota(plan.disk(database), database) if sql else plan.memory.state_quota
        store: Any = kit.SqliteStore(database, extensions=extensions, **sql_settings) if sql else kit.SharedState()
        _raise_open_file_limit()
        unmap_large_buffers()
        # Unless mapped memory is limited, SQL's threads are faster with heaps of their own.
        if plan.memory.is_small and (not sql or mapped_limits()):
            use_small_threads()
        run(store, nodes=nodes or None, node_id=node_id, config=config, http=http)


def _raise_open_file_limit() -> None:
    """The usual soft limit of 1024 would allow only 512 clients. An embedded node leaves this to its application."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _OPEN_FILES if hard == resource.RLIM_INFINITY else min(hard, _OPEN_FILES)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        with suppress(OSError, ValueError):  # macOS has a further limit
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def _default_sql_quota(disk: DiskPlan, database: Path) -> int:
    """On ZFS, snapshots and other datasets shrink a disk. So the quota follows the largest size that a start has seen."""
    record, total = database.with_name("largest-disk-size"), 0
    with suppress(OSError, ValueError):
        total = int(record.read_text())
    if disk.total > total:
        with suppress(OSError):
            record.write_text(f"{disk.total}\n")
    return replace(disk, total=max(total, disk.total)).state_quota


def _database_path(log_dir: str, node_id: int, sql: bool) -> Path:
    """Returns the file of an SQL node. Raises `CliError` if `log_dir` holds another kind of node."""
    own = f"node-{node_id}"
    parent = Path(expand_path("log_dir", log_dir, holding=own))
    if (found := other_kind(parent / own, SQL_STORE if sql else KIT_STORE)) is not None:
        reasons = {
            SQL_STORE: "holds an SQL node; add --sql, or use another --log-dir",
            KIT_STORE: "was not created with --sql; omit --sql, or use another --log-dir",
        }
        reason = reasons.get(found, f"holds the data of another application, {found}; use another --log-dir")
        raise InvalidUsage(f"{parent / own} {reason}")
    directory = parent / f"sql-{node_id}"
    if sql:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    return directory / "data.db"


def _check_default_peers(log_dir: str, node_id: int) -> None:
    """Raises `CliError` if `log_dir` holds a cluster member that the default of --peers does not describe.

    A node announces the address it was started with to its cluster, so a default must never replace a stored one.
    """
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
            raise InvalidUsage(
                f"{directory} holds node {stored_id} at {addr}, but --peers defaults to {_DEFAULT_PEERS}; to start that node, "
                f"add --id {stored_id} --peers {peers}; for a new cluster, use another --log-dir"
            )


COMMANDS = (_serve,)
