"""The commands of `raftify_cli`: their names, arguments and help. The work that they do is in
`_persisted`, `_import` and `_cluster`. Those for backups are in `_backups`."""

from __future__ import annotations

import json
import math
import os
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, TypeVar

import click

from .._errors import ApplyError, Refused
from .._util.escape import escape, escape_traceback
from . import (
    _arguments,
    _backups,
    _calls,
    _certificates,
    _cluster,
    _decode,
    _import,
    _kit,
    _kit_data,
    _persisted,
    _rehearse,
    _render,
    _sql,
    _status,
    _versions,
    _watch,
)
from ._exit import CliError, ExitCode, code_of, one_line, outcome_hint

PROGRAM = "raftify_cli"

F = TypeVar("F", bound=Callable[..., Any])


def _combined(*decorators: Callable[[F], F]) -> Callable[[F], F]:
    def apply(function: F) -> F:
        for decorator in reversed(decorators):
            function = decorator(function)
        return function

    return apply


output_option = click.option(
    "-o",
    "--output",
    type=click.Choice(["table", "json"]),
    default=None,
    help="Format of the output. Default: a table on a terminal, JSON otherwise.",
)


class Seconds(click.FloatRange):
    """A number of seconds above 0. NaN is refused here, because it is neither below nor above any
    range."""

    name = "seconds"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        seconds = super().convert(value, param, ctx)
        if math.isnan(seconds):
            self.fail(f"{value!r} is not a number of seconds", param, ctx)
        return seconds


class NodeId(click.IntRange):
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            return super().convert(value, param, ctx)
        except click.BadParameter as error:
            self.fail(error.message.replace(self.name, "id of a node"), param, ctx)


timeout_option = click.option(
    "--timeout",
    type=Seconds(min=0, min_open=True),
    default=5.0,
    show_default=True,
    metavar="SECONDS",
    help="Deadline of the call.",
)
changes = _combined(timeout_option, _render.sentence_option)
node_id_type = NodeId(min=1, max=2**64 - 1)
online = _combined(timeout_option, output_option)
node_argument = click.argument("addr")
#: The address of any member; the leader is found from there. Several may be given, separated by
#: commas, in case one is down.
any_node = click.argument("addr", metavar="ADDR[,ADDR...]")
offline = _combined(
    click.argument("directory", metavar="DIR", callback=_arguments.path),
    click.option(
        "--from",
        "start",
        type=click.IntRange(min=0, max=2**64 - 1),
        default=0,
        metavar="INDEX",
        help="Show the entries from this index on.",
    ),
    click.option(
        "--limit",
        type=click.IntRange(min=1, max=2**32),
        default=1000,
        show_default=True,
        help="Show at most this many entries.",
    ),
    click.option(
        "--decode", metavar="MODULE:CLASS", help="Decode the commands with this class (its method decode) or function."
    ),
    click.option("--raw", is_flag=True, help="Show payloads in hex."),
    output_option,
)


class ReaderHasEnough(Exception):
    """Raised when the reader of the output has closed it, as in `| head`."""


class Tree(click.Group):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        # Shell completion parses incomplete lines, and must not fail on them.
        return super().parse_args(ctx, args if ctx.resilient_parsing else _arguments.checked(ctx, args))

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except BrokenPipeError:
            # click itself would report this as a failure.
            raise ReaderHasEnough from None


def _show_version(context: click.Context, _parameter: click.Parameter, asked: bool) -> None:
    if asked:
        context.invoke(version)
        context.exit()


#: Each line of the table keeps its place by the \\b, which click would otherwise give up.
_EXIT_CODES_HELP = "\n".join(["Exit codes:", "", "\b", *(f"  {code:3d}  {code.text}" for code in ExitCode)])


@click.group(cls=Tree, context_settings={"help_option_names": ["-h", "--help"]}, epilog=_EXIT_CODES_HELP)
@click.option("--debug", is_flag=True, help="On failure, show the Python traceback too.")
@click.option("--tls-cert", metavar="FILE", envvar="RAFTIFY_TLS_CERT", help="Certificate to show to the nodes (PEM).")
@click.option("--tls-key", metavar="FILE", envvar="RAFTIFY_TLS_KEY", help="Private key of that certificate (PEM).")
@click.option(
    "--tls-ca", metavar="FILE", envvar="RAFTIFY_TLS_CA", help="CA that has signed the nodes' certificates (PEM)."
)
@click.option(
    "--tls-server-name",
    metavar="NAME",
    envvar="RAFTIFY_TLS_SERVER_NAME",
    help="Name in the nodes' certificates, if it is not the host in their addresses.",
)
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_version,
    help="Show the version and exit.",
)
@click.pass_context
def app(
    context: click.Context,
    debug: bool,
    tls_cert: str | None,
    tls_key: str | None,
    tls_ca: str | None,
    tls_server_name: str | None,
) -> None:
    """Inspect and change clusters of raftify_ffi.

    If the nodes use certificates, this program needs one too. Name its files with the --tls
    options, which stand before the command, or by the environment variables RAFTIFY_TLS_CERT,
    RAFTIFY_TLS_KEY, RAFTIFY_TLS_CA and RAFTIFY_TLS_SERVER_NAME.
    """
    state = context.ensure_object(dict)
    state["debug"] = debug
    state["tls"] = {"cert": tls_cert, "key": tls_key, "ca": tls_ca, "server_name": tls_server_name}


@app.group()
def debug() -> None:
    """Show a node's directory, or the status of a running node."""


@debug.command("persisted", short_help="Show the log and the metadata in a node's directory.")
@offline
def debug_persisted(directory: str, start: int, limit: int, decode: str | None, raw: bool, output: str | None) -> None:
    """Show the hard state, the snapshot, the members and the log entries in DIR, the directory of
    one node.

    Nothing is written, and the node may be running.
    """
    _persisted.show(directory, start=start, limit=limit, what="all", decode=decode, raw=raw, output=output)


@debug.command("persisted-all", short_help="Show the same for every node of a log_dir.")
@offline
def debug_persisted_all(
    directory: str, start: int, limit: int, decode: str | None, raw: bool, output: str | None
) -> None:
    """Show what `debug persisted` shows, for every node whose directory is in DIR."""
    _persisted.show_all(directory, start=start, limit=limit, decode=decode, raw=raw, output=output)


@debug.command("entries", short_help="Show the log entries in a node's directory.")
@offline
def debug_entries(directory: str, start: int, limit: int, decode: str | None, raw: bool, output: str | None) -> None:
    """Show the log entries in DIR, the directory of one node. `describe logs` does the same.

    A node does not show its log over the network, so run this on the machine that has the
    directory.
    """
    if ":" in directory and not Path(directory).exists():
        raise CliError(
            f"{directory}: a node does not show its log over the network; give its directory, for instance ./logs/node-1, on its machine",
            ExitCode.USAGE,
        )
    _persisted.show(directory, start=start, limit=limit, what="logs", decode=decode, raw=raw, output=output)


@debug.command("node")
@node_argument
@online
def debug_node(addr: str, timeout: float, output: str | None) -> None:
    """Show the status of the node at ADDR."""
    _cluster.show_node(_one(addr), timeout, output)


@app.group()
def describe() -> None:
    """Show one part of what `debug` shows."""


@describe.command("logs", short_help="Show the log entries in a node's directory.")
@offline
def describe_logs(directory: str, start: int, limit: int, decode: str | None, raw: bool, output: str | None) -> None:
    """Show the log entries in DIR, the directory of one node."""
    _persisted.show(directory, start=start, limit=limit, what="logs", decode=decode, raw=raw, output=output)


@describe.command("metadata", short_help="Show all but the log entries in a node's directory.")
@click.argument("directory", metavar="DIR", callback=_arguments.path)
@click.option("--raw", is_flag=True, help="Write JSON, also on a terminal.")
@output_option
def describe_metadata(directory: str, raw: bool, output: str | None) -> None:
    """Show the identity, the hard state, the snapshot and the members in DIR, the directory of one
    node."""
    output = output or ("json" if raw else None)
    _persisted.show(directory, start=0, limit=0, what="metadata", decode=None, raw=False, output=output)


@describe.command("node")
@node_argument
@online
def describe_node(addr: str, timeout: float, output: str | None) -> None:
    """Show the status of the node at ADDR."""
    _cluster.show_node(_one(addr), timeout, output)


@app.command(short_help="Show the status of every member.")
@click.argument("addrs", metavar="ADDR...", nargs=-1, required=True)
@click.option(
    "--watch",
    is_flag=True,
    help="Refresh every second, with rates and changes. t hands the leadership over, q ends it.",
)
@online
def status(addrs: tuple[str, ...], watch: bool, timeout: float, output: str | None) -> None:
    """Show the status of every member.

    The nodes at ADDR are asked, and all members that they name.
    """
    if watch:
        _watch.watch(_cluster.split_addrs(addrs), timeout, output)
        return
    _status.show_status(_cluster.split_addrs(addrs), timeout, output)


@app.command(short_help="Check that there is a leader and all members are up to date.")
@click.argument("addrs", metavar="ADDR...", nargs=-1, required=True)
@online
def health(addrs: tuple[str, ...], timeout: float, output: str | None) -> None:
    """Check that the cluster has a leader, and that every member answers, reports no error, and applies the leader's
    current log within --timeout. Addresses that belong to no member are ignored.

    The exit code is 0 if that is so, 5 if it is not, and 3 if no node answers.
    """
    _status.show_health(_cluster.split_addrs(addrs), timeout, output)


@app.group()
def member() -> None:
    """List, add, change or remove members of the cluster."""


@member.command("list")
@any_node
@online
def member_list(addr: str, timeout: float, output: str | None) -> None:
    """List the voters and learners with their addresses."""
    _cluster.show_members(_cluster.split_addrs([addr]), timeout, output)


@member.command("add", short_help="Add a member.")
@any_node
@click.argument("node_id", type=node_id_type)
@click.argument("node_addr")
@click.option("--learner", is_flag=True, help="Add a learner, which receives the log but does not vote.")
@changes
def member_add(addr: str, node_id: int, node_addr: str, learner: bool, timeout: float, output: str) -> None:
    """Add the node NODE_ID at NODE_ADDR to the cluster. It becomes a voter once it has caught up.

    NODE_ID has to be an id that no member ever had. Start the node itself with an empty directory
    and without initial members, before this command or after it.
    """
    addrs = _cluster.split_addrs([addr])
    _cluster.parse_addr(node_addr)
    _cluster.change(addrs, timeout, lambda client: _cluster.add_member(client, node_id, node_addr, learner, timeout))
    _render.say(
        output,
        f"node {node_id} at {node_addr} is a member",
        {"id": node_id, "addr": node_addr, "kind": "learner" if learner else "voter"},
    )


@member.command("update-address", short_help="Change the address of a member.")
@any_node
@click.argument("node_id", type=node_id_type)
@click.argument("node_addr")
@changes
def member_update_address(addr: str, node_id: int, node_addr: str, timeout: float, output: str) -> None:
    """Change the address at which the other members reach NODE_ID to NODE_ADDR."""
    addrs = _cluster.split_addrs([addr])
    _cluster.parse_addr(node_addr)
    _cluster.change(addrs, timeout, lambda client: client.members.update_address(node_id, node_addr, timeout=timeout))
    _render.say(output, f"node {node_id} is reached at {node_addr}", {"id": node_id, "addr": node_addr})


@member.command("promote")
@any_node
@click.argument("node_id", type=node_id_type)
@changes
def member_promote(addr: str, node_id: int, timeout: float, output: str) -> None:
    """Make the learner NODE_ID a voter."""
    addrs = _cluster.split_addrs([addr])
    _cluster.change(addrs, timeout, lambda client: client.members.promote(node_id, timeout=timeout))
    _render.say(output, f"node {node_id} is a voter", {"id": node_id, "kind": "voter"})


@member.command("remove")
@any_node
@click.argument("node_id", type=node_id_type)
@changes
def member_remove(addr: str, node_id: int, timeout: float, output: str) -> None:
    """Remove the member NODE_ID for good.

    Its id cannot be used again. To come back, the node has to join with a new one.
    """
    addrs = _cluster.split_addrs([addr])
    was_member = _cluster.change(addrs, timeout, lambda client: _cluster.remove_member(client, node_id, timeout))
    # This is no failure, because the node is not a member, as was asked for. But a user who
    # mistyped an id must not read that the node was removed.
    said = f"node {node_id} is removed" if was_member else f"node {node_id} is no member: there is nothing to remove"
    _render.say(output, said, {"id": node_id, "removed": was_member})


@member.command("replace", short_help="Put a new member in the place of a lost one.")
@any_node
@click.argument("old_id", type=node_id_type)
@click.argument("new_id", type=node_id_type)
@click.argument("new_addr")
@changes
def member_replace(addr: str, old_id: int, new_id: int, new_addr: str, timeout: float, output: str) -> None:
    """Remove the member OLD_ID for good, and add the node NEW_ID at NEW_ADDR, in one step.

    NEW_ID has to be an id that no member ever had. Start the new node with an empty directory, before
    this command or after it. It becomes a voter once it has caught up. If the old node comes back, the
    others refuse it.
    """
    addrs = _cluster.split_addrs([addr])
    _cluster.parse_addr(new_addr)
    _cluster.change(addrs, timeout, lambda client: _cluster.replace_member(client, old_id, new_id, new_addr, timeout))
    _render.say(
        output,
        f"node {new_id} at {new_addr} is a member in the place of node {old_id}",
        {"id": new_id, "addr": new_addr, "kind": "voter", "replaces": old_id},
    )


@app.group()
def leader() -> None:
    """Show the leader, or hand the leadership to another voter."""


@leader.command("show")
@any_node
@online
def leader_show(addr: str, timeout: float, output: str | None) -> None:
    """Show the id, address and term of the leader."""
    _status.show_leader(_cluster.split_addrs([addr]), timeout, output)


@leader.command("transfer", short_help="Hand the leadership to another voter.")
@any_node
@click.argument("node_id", type=node_id_type, required=False)
@changes
def leader_transfer(addr: str, node_id: int | None, timeout: float, output: str) -> None:
    """Hand the leadership to the voter NODE_ID.

    Without an id it goes to the voter whose log is most up to date.
    """
    addrs = _cluster.split_addrs([addr])
    now = _cluster.change(addrs, timeout, lambda client: _cluster.transfer_leader(client, node_id, timeout))
    _render.say(output, f"leadership went to node {now}" if now else "leadership was handed over", {"leader_id": now})


#: Options come before ADDR, so that values such as `-5` need no quoting.
_typed: dict[str, Any] = {"context_settings": {"allow_interspersed_args": False}}
named_option = click.option("--json", "named", metavar="JSON", help="Arguments by name, as a JSON object.")
at_option = click.option("--at", metavar="JSON", help="Names and keys that lead to a part, as a JSON array.")
data_option = click.option("--data", help="Text of the query, for a store of bytes.")
arguments_argument = click.argument("arguments", metavar="[ARGUMENT]...", nargs=-1, type=click.UNPROCESSED)


def asks(function: F) -> F:
    """Adds the options and arguments of a command that asks a query: one of a class, or bytes."""
    query = click.argument("query", required=False)
    for add in (
        arguments_argument,
        query,
        any_node,
        _render.json_option,
        timeout_option,
        data_option,
        named_option,
        at_option,
    ):
        function = add(function)
    return function


@app.command("call", short_help="Call a command or a query of the cluster's class.", **_typed)
@at_option
@named_option
@timeout_option
@_render.json_option
@any_node
@click.argument("method")
@arguments_argument
def call(addr: str, method: str, arguments: tuple[str, ...], at: str | None, named: str | None, timeout: float) -> None:
    """Call a command or a query of the cluster's state machine, a class that derives from Replicated, and
    show its result as JSON:

        raftify_cli call 127.0.0.1:7001 withdraw ann 10

    Options go before ADDR. An argument is text where the method takes text, otherwise JSON, or a date, a
    Decimal or the like. If arguments may look like options, put -- before ADDR. A command is applied at most
    once, even if it is retried.
    """
    _calls.call(_cluster.split_addrs([addr]), _calls.Typed(method, arguments, named, at), timeout)


@app.command("query", short_help="Ask the cluster's state machine, and change nothing.", **_typed)
@asks
def query(
    addr: str,
    query: str | None,
    arguments: tuple[str, ...],
    at: str | None,
    named: str | None,
    data: str | None,
    timeout: float,
) -> None:
    """Call a query of the cluster's class as `call` does, and no command. The answer has everything that was
    acknowledged before.

    A store of bytes is asked with --data in place of a query's name.
    """
    addrs = _cluster.split_addrs([addr])
    if data is not None:
        _calls.query_bytes(addrs, _data(query, data), timeout)
    else:
        _calls.call(addrs, _typed_query(query, arguments, named, at), timeout, only_query=True)


@app.command("watch", short_help="Show the answer to a query whenever it changes.", **_typed)
@asks
def watch(
    addr: str,
    query: str | None,
    arguments: tuple[str, ...],
    at: str | None,
    named: str | None,
    data: str | None,
    timeout: float,
) -> None:
    """Show the answer to a query, and then each other one, until Ctrl-C. Each is one line of JSON. Answers
    that follow each other quickly may be left out, and the last one always comes."""
    addrs = _cluster.split_addrs([addr])
    if data is not None:
        _calls.watch_bytes(addrs, _data(query, data), timeout)
    else:
        _calls.watch(addrs, _typed_query(query, arguments, named, at), timeout)


def _data(query: str | None, data: str) -> bytes:
    if query is not None:
        raise CliError(f"{query}: give either the name of a query, or --data for a store of bytes", ExitCode.USAGE)
    return data.encode(errors="surrogateescape")


def _typed_query(query: str | None, arguments: tuple[str, ...], named: str | None, at: str | None) -> _calls.Typed:
    if query is None:
        raise CliError("which query? Name it behind the address, or give --data for a store of bytes", ExitCode.USAGE)
    return _calls.Typed(query, arguments, named, at)


@app.command(short_help="Propose a command and show its result.")
@any_node
@click.option("--data", help="Text of the command.")
@click.option(
    "--file",
    "path",
    type=click.Path(allow_dash=True),
    callback=_arguments.path_or_stream,
    help="File with the bytes of the command (- is stdin).",
)
@online
def propose(addr: str, data: str | None, path: str | None, timeout: float, output: str | None) -> None:
    """Propose a command to the cluster, and show what the `apply` of the state machine returned."""
    addrs = _cluster.split_addrs([addr])
    if (data is None) == (path is None):
        raise CliError("propose: give the command with either --data or --file", ExitCode.USAGE)
    # The command is what was typed, byte for byte, even if that is not UTF-8.
    command = data.encode(errors="surrogateescape") if data is not None else _read(path or "-")
    result = _cluster.change(addrs, timeout, lambda client: client.propose(command, timeout=timeout))
    shown = _decode.plain(result or b"")
    if _render.wants_json(output):
        _render.print_json({"result": shown})
    else:
        click.echo(_render.short(shown))


@app.command("sql", short_help="Run SQL on a cluster whose state is an SQLite database.", **_typed)
@online
@any_node
@click.argument("statement")
@click.argument("parameters", metavar="[PARAMETER]...", nargs=-1, type=click.UNPROCESSED)
def sql(addr: str, statement: str, parameters: tuple[str, ...], timeout: float, output: str | None) -> None:
    """Run a statement on a cluster of SqliteStores, and show its rows:

        raftify_cli sql 127.0.0.1:7001 "SELECT * FROM stock WHERE item = ?" chair

    Options stand before ADDR. The parameters are text. A statement that changes nothing sees everything that
    was acknowledged before.

    Several statements are one transaction. They may come from stdin:

        raftify_cli sql 127.0.0.1:7001 - < schema.sql
    """
    text = _read("-").decode(errors="surrogateescape") if statement == "-" else statement
    _sql.run(_cluster.split_addrs([addr]), text, parameters, timeout, output)


@app.group(short_help="Take snapshots and backups, and restore those.")
def snapshot() -> None:
    """Take snapshots of the state machine, save them as backups, and restore those."""


@snapshot.command("create", short_help="Take a snapshot now.")
@any_node
@online
def snapshot_create(addr: str, timeout: float, output: str | None) -> None:
    """Make the node that is asked take a snapshot now, and compact its log."""
    from dataclasses import asdict

    info = asdict(
        _cluster.change(_cluster.split_addrs([addr]), timeout, lambda client: client.snapshot(timeout=timeout))
    )
    if _render.wants_json(output):
        _render.print_json(_decode.jsonable(info))
    else:
        _render.line(f"snapshot at index {info['index']}, term {info['term']}: {info['size']} bytes in {info['path']}")


@app.group()
def tls() -> None:
    """Make certificates for nodes and clients."""


@tls.command("init", short_help="Make a CA, and certificates for the nodes and their clients.")
@click.argument("directory", metavar="DIR", callback=_arguments.path)
@click.option(
    "--host",
    "hosts",
    multiple=True,
    required=True,
    metavar="NAME=HOST[,HOST...]",
    help="A node: the name of its files, and the hosts by which others dial it. Repeat it for each node.",
)
@click.option(
    "--days",
    type=click.IntRange(min=1, max=3650),
    default=365,
    show_default=True,
    help="Time for which the certificates are valid.",
)
@output_option
def tls_init(directory: str, hosts: tuple[str, ...], days: int, output: str | None) -> None:
    """Make a CA in DIR, a certificate for each node, and one with the name `client` for everybody else.

    Files that are there stay as they are. So the same command adds a node later. Where a certificate
    was removed, it makes a new one for the same key.
    """
    _certificates.init(directory, hosts, days, output)


_backups.add_to(app, snapshot)
_kit.add_to(app)
_kit_data.add_to(app)


@app.command("import", short_help="Convert a data directory of raftify 0.1.x.")
@click.argument("old", metavar="OLD", callback=_arguments.path)
@click.argument("new", metavar="NEW", callback=_arguments.path)
@click.option("--id", "node_id", type=node_id_type, required=True, help="Id of the node that continues with this data.")
@click.option(
    "--peers",
    multiple=True,
    metavar="ID=HOST:PORT,...",
    help="Members of the new cluster, including this node. The others join with empty directories.",
)
@click.option("--addr", metavar="HOST:PORT", help="Address of this node, if --peers does not name it.")
@click.option(
    "--cluster-id", default="", metavar="TEXT", help="The cluster_id in the configuration of the node, if it has one."
)
@output_option
def import_command(
    old: str, new: str, node_id: int, peers: tuple[str, ...], addr: str | None, cluster_id: str, output: str | None
) -> None:
    """Convert OLD, a data directory of the crate raftify 0.1.x, into the new directory NEW/node-ID.

    Stop the node of OLD first. OLD is only read. Its snapshot and all its entries are taken over
    and count as committed, even entries above the stored commit index, because that lags behind.

    Import one directory of a cluster only: the one whose last entry has the highest term, and among
    equals the highest index. `raftify_cli debug persisted` shows both.
    """
    _import.import_(old, new, node_id=node_id, addr=addr, peers=peers, cluster_id=cluster_id, output=output)


@app.command(short_help="Apply a real log with a program before it is deployed.")
@click.argument("directory", metavar="DIR", callback=_arguments.path)
@click.option("--store", required=True, metavar="MODULE:CLASS", help="State machine that is about to be deployed.")
@click.option("--against", metavar="MODULE:CLASS", help="State machine that runs now. Its results are compared.")
@output_option
def rehearse(directory: str, store: str, against: str | None, output: str | None) -> None:
    """Apply the snapshot and the log in DIR, the directory of one node, with a program that is about
    to be deployed, and name the first command that comes out differently.

    With --against it is compared with the program that runs now. In any case it is compared with
    itself in another process, with another clock and another order of sets. If the class has a new
    version, that is tried on the state at the end.

    A program in another directory is named by its file: `--against ../before/bank.py:Accounts`.
    Nothing is written in DIR, and the node may be running.
    """
    _rehearse.rehearse(directory, store, against, output)


@app.command(short_help="Show a cluster on a web page, to be tried out.")
@click.option("--port", type=click.IntRange(min=1, max=65535), help="Port of the page. Default: 8070, or a free one.")
@click.option("--open", "open_browser", is_flag=True, help="Open the page in the browser.")
def demo(port: int | None, open_browser: bool) -> None:
    """Start three nodes on this machine, and a web page that shows them at work. Its buttons kill them,
    cut their links, add others and so on.

    Ctrl-C ends it all and removes the data. Only this machine reaches the page.
    """
    from ..demo._cluster import CannotDo
    from ..demo._main import run

    try:
        run(port, open_browser)
    except CannotDo as error:
        raise CliError(str(error), ExitCode.USAGE) from error


@app.group(invoke_without_command=True, short_help="Show the version of the package, or of the state machine.")
@output_option
@click.pass_context
def version(context: click.Context, output: str | None) -> None:
    """Show the version of the package, or with `show` and `set` that of the cluster's state machine."""
    if context.invoked_subcommand is not None:
        return
    from importlib import metadata

    try:
        number = metadata.version("raftify_ffi")
    except metadata.PackageNotFoundError as error:
        raise CliError("raftify_ffi is not installed, only found as a folder; install it with: make setup") from error
    # Unlike other commands this one writes plain text into a pipe too, because it has only one word
    # to say.
    click.echo(json.dumps({"version": number}) if output == "json" else number)


@version.command("show", short_help="Show the version in force, and the versions that each member knows.")
@any_node
@online
def version_show(addr: str, timeout: float, output: str | None) -> None:
    """Show the version in force of the cluster's state machine, the versions that the program of each
    member knows, and which members still need the class of the version before."""
    _versions.show(_cluster.split_addrs([addr]), timeout, output)


@version.command("set", short_help="Bring the next version into force.")
@any_node
@click.argument("number", type=click.IntRange(min=1), metavar="VERSION")
@changes
def version_set(addr: str, number: int, timeout: float, output: str) -> None:
    """Bring VERSION of the cluster's state machine into force, on all members at one entry of the log.

    Every member has to run a program that knows it. There is no way back.
    """
    _cluster.change(_cluster.split_addrs([addr]), timeout, lambda client: client.set_version(number, timeout=timeout))
    _render.say(output, f"version {number} is in force", {"version": number})


def _one(addr: str) -> str:
    if "," in addr:
        raise CliError(
            f"{addr}: these are several; give one node's address, or ask: raftify_cli status", ExitCode.USAGE
        )
    _cluster.parse_addr(addr)
    return addr


def _read(path: str) -> bytes:
    if path == "-":
        return sys.stdin.buffer.read()
    try:
        return Path(path).read_bytes()
    except OSError as error:
        raise CliError(f"{path}: {error.strerror}; give a file that can be read", ExitCode.USAGE) from error


def execute(args: Sequence[str]) -> int:
    """Runs the command line. Every end of it is an exit code, and every failure is one line on
    stderr."""
    state: dict[str, Any] = {}
    if sys.stdout is None:  # the caller has closed stdout, and wants only the exit code
        sys.stdout = open(os.devnull, "w")  # noqa: SIM115
    try:
        code = app.main(args=list(args), prog_name=PROGRAM, standalone_mode=False, obj=state)
        sys.stdout.flush()
        return code if isinstance(code, int) else ExitCode.OK
    except _arguments.ShowHelp as error:
        click.echo(error.context.get_help(), err=True)
        return ExitCode.USAGE if error.reason is None else _fail(error.reason, ExitCode.USAGE)
    except click.UsageError as error:
        where = error.ctx.command_path if error.ctx else PROGRAM
        return _fail(f"{error.format_message().rstrip('.')}{_usage_hint(error)} (see: {where} --help)", ExitCode.USAGE)
    except click.ClickException as error:
        return _fail(error.format_message(), ExitCode.FAILURE)
    except (click.Abort, KeyboardInterrupt):
        return _fail("interrupted", ExitCode.INTERRUPTED)
    except (ReaderHasEnough, BrokenPipeError):
        # Python flushes stdout at its exit, and must not complain about the closed pipe again.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return ExitCode.OK
    except Exception as error:
        if state.get("debug"):
            click.echo(escape_traceback(error), err=True)
        if isinstance(error, CliError):
            return _fail(error.message, error.code)
        text = one_line(error)
        if not hasattr(error, "committed"):  # an error of another origin: its class says more than the text alone
            text = f"{type(error).__name__}: {text}"
        elif isinstance(error, ApplyError) and error.committed and not isinstance(error, Refused):
            text = f"the command is committed, and apply raised on it: {text}"
        return _fail(text + outcome_hint(error), code_of(error))


def _usage_hint(error: click.UsageError) -> str:
    """Returns how to write the command line, where its mistake is a common one."""
    context = error.ctx
    if context is None:
        return ""
    text = error.format_message()
    if isinstance(error, click.NoSuchOption) and error.option_name in _cluster.TLS_OPTIONS:
        return f"; it stands before the command: {PROGRAM} {error.option_name} FILE {context.info_name} …"
    if isinstance(context.command, click.Group):
        known = context.command.commands
        return f"; it has {', '.join(known)}" if text.startswith("No such command") and context.parent else ""
    return ""


def _fail(message: str, code: ExitCode) -> int:
    # The library names its settings.
    message = message.replace("tls_cert, tls_key and tls_ca", "--tls-cert, --tls-key and --tls-ca")
    click.echo(f"{PROGRAM}: {escape(message)}", err=True)
    return code
