"""The commands for when data are at stake: `snapshot create`, `save`, `inspect` and `restore`, `check`, and
`recover`. Nothing that is there is changed by them: what they write has a name of its own."""

import os
import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import click

from .._classes.snapshot.framing import head_of
from .._errors import FormatTooNew, InvalidConfig, RaftError
from .._model.status import SnapshotInfo
from . import _arguments, _backup_streams, _cluster, _node_backups, _options, _persisted, _progress, _render
from ._exit import CliError, ExitCode, InvalidUsage, code_of, one_line
from ._import import parse_peers
from ._temporary import temporary_directory
lazy from .._archive.log_restore import restore_log
lazy from .._checks.releases.record import record_recovered_code
lazy from .._ffi.offline import check, extract_state, inspect, rebuild
lazy from .._sql.node.pages import native

#: The seconds within which a node has to accept the connection, if no deadline is given.
_CONNECT_TIMEOUT_S = 5.0
#: The suffix of a file or directory while the library is writing it.
_UNFINISHED = ".part"
_EXPORT_CHUNK_BYTES = 4 << 20
_INSTALL_ADVICE = (
    "on each node's machine, stop the node and move its old log_dir away, because copying over an old directory damages "
    "both. Then copy the node's new directory into an empty log_dir, and start all nodes; the cluster is available once "
    "a majority is running"
)


_peers = click.option(
    "--peers",
    multiple=True,
    required=True,
    metavar="ID=HOST:PORT,...",
    help="All members of the new cluster. They are voters.",
)


def _into(default: str) -> Callable[[Any], Any]:
    text = "New directory in which to create the nodes' directories."
    return click.option(
        "--into", default=default, show_default=True, metavar="DIR", callback=_arguments.path, help=text
    )


#: The options of the commands that restore a cluster.
restore_options = _options.combined(
    _peers,
    _into("restored"),
    click.option(
        "--id", "node_id", type=click.IntRange(min=1, max=2**64 - 1), help="Create only this node's directory."
    ),
    click.option(
        "--token",
        default="",
        metavar="TEXT",
        help="With --id: the token that was printed when the first node was restored.",
    ),
    _progress.option,
    _options.text_output_option,
)


@click.group(short_help="Take snapshots, and save or restore backups.")
def snapshot() -> None:
    """Take snapshots of the state machine, and save or restore backups."""


@snapshot.command("create", short_help="Take a snapshot now.")
@_options.any_node
@_options.online
def snapshot_create(addr: str, timeout: float, output: str | None) -> None:
    """Take a snapshot now on the node that answers, and compact its log."""
    info = _cluster.change(addr, timeout, lambda client: client.snapshot(timeout=timeout))
    sentence = f"snapshot at index {info.index}, term {info.term}: {info.size} bytes in {info.path}"
    _render.say(output, sentence, asdict(info))


# ---- a backup ------------------------------------------------------------------------------------------------------------------------------


@snapshot.command("save", short_help="Write a backup of a running cluster to a file.")
@_options.any_node
@click.argument("file", type=click.Path(), callback=_arguments.path_or_stream)
@_options.timeout_with_help("Timeout for the entire backup. Default: none, as long as data keeps arriving.", None)
@_progress.option
@_options.text_output_option
def _save(addr: str, file: str, timeout: float | None, output: str | None) -> None:
    """Write a backup of the running cluster to FILE. It contains the state, the client sessions, the versions and
    the members, and includes every command that was acknowledged earlier.

    The backup comes from the first member that answers, and from an outvoted one only if you name no other. FILE must
    not exist yet, and is only created once the backup is complete and verified.

    If FILE is -, the backup is verified in a temporary file (in TMPDIR) and then written to stdout.
    """

    def save(path: str) -> SnapshotInfo:
        def received() -> str:
            size = _progress.bytes_in(path + _UNFINISHED) or _progress.bytes_in(path)
            return f"saving: {_render.size_text(size)} received" if size else "saving: waiting for a snapshot"

        with _progress.polled(received):
            return _node_backups.download(addr, path, timeout or _CONNECT_TIMEOUT_S, timeout)

    _node_backups.warn_if_outvoted(addr, timeout or _CONNECT_TIMEOUT_S)
    if file == "-":
        _backup_streams.write_to_stdout(save)
        return
    info = save(file)
    if _render.wants_json(output):
        _render.print_json(asdict(info))
    else:
        _render.paragraph(
            f"{file}: a verified backup, with everything up to index {info.index} ({_render.size_text(info.size)})"
        )


@snapshot.command("inspect", short_help="Describe a backup and verify its integrity.")
@click.argument("file", type=click.Path(), callback=_arguments.path_or_stream)
@_progress.option
@_options.text_output_option
def _inspect(file: str, output: str | None) -> None:
    """Describe the backup FILE, and read all of it to verify its integrity.

    The exit code is 0 if it is intact, and 6 if it is damaged. FILE can also be a snapshot in a node's directory. If
    FILE is -, the backup is read from stdin.
    """
    with _backup_streams.as_file(file) as path:
        found = look(path)
    if found["kind"] != "backup":
        raise InvalidUsage(f"{file}: this is a node's directory, not a backup; check it with: raftify_cli check {file}")
    state = class_of(found.pop("head", None))
    if _render.wants_json(output):
        _render.print_json({**found, "class": state})
    elif "index" in found:
        shown: dict[str, object] = {
            "whole": "yes" if found["whole"] else "no",
            "index": str(found["index"]),
            "written": time_text(found["time_us"]),
            "size": _render.size_text(found["size"]),
            "members": members_text(found["members"]),
        }
        if found["cluster_id"]:
            shown["cluster_id"] = found["cluster_id"]
        if state is not None:
            shown["class"] = f"{state['name']}, version {state['version']}"
        elif found["version"] > 1:
            shown["version"] = str(found["version"])
        _render.console().print(_render.fields(file, shown))
    if not found["whole"]:
        raise CliError(_damaged(found), ExitCode.CORRUPT)


@snapshot.command("export", short_help="Write the database of an SQL backup to an SQLite file.")
@click.argument("file", type=click.Path(), callback=_arguments.path_or_stream)
@click.argument("database", type=click.Path(), callback=_arguments.path)
@_options.text_output_option
def _export(file: str, database: str, output: str | None) -> None:
    """Verify the backup FILE of an SQL cluster, and write its database to a new file that sqlite3 can open.

    It needs room for a temporary copy of the database in TMPDIR. If FILE is -, the backup is read from stdin.
    """
    check_new_database(database)
    with _backup_streams.as_file(file) as path, temporary_directory() as directory:
        export_database(path, file, database, directory)
    if _render.wants_json(output):
        _render.print_json({"path": database, "size": os.path.getsize(database)})
    else:
        _render.paragraph(f"{database}: the database of {file}")


def check_new_database(database: str) -> None:
    """SQLite would apply the journal of an earlier database of that name to the new one."""
    for path in (database, f"{database}-wal", f"{database}-journal"):
        if os.path.lexists(path) if path == database else os.path.isfile(path) and os.path.getsize(path):
            raise InvalidUsage(f"{path} exists already; name a new file")
    if not Path(database).parent.is_dir():
        raise InvalidUsage(f"{Path(database).parent}: no such directory; create it, or name another file")


def export_database(backup: str, name: str, database: str, scratch: str) -> None:
    """Writes the database of a backup, which errors call `name`, to a new file. `scratch` is a temporary directory."""
    extract_state(backup, state := Path(scratch, "state"))
    with state.open("rb") as stream:
        if not stream.peek().startswith(b"SQLite format 3\0"):
            raise InvalidUsage(f"{name} is not the backup of an SQL cluster; name one that is")
        native.export(iter(lambda: stream.read(_EXPORT_CHUNK_BYTES), b""), Path(database))


def _damaged(found: Mapping[str, Any]) -> str:
    return f"damaged: {'; '.join(found['problems'])}; use another backup"


@snapshot.command("restore", short_help="Create the directories of a new cluster from a backup.")
@click.argument("file", type=click.Path(), callback=_arguments.path_or_stream)
@restore_options
def _restore(file: str, peers: tuple[str, ...], into: str, node_id: int | None, token: str, output: str | None) -> None:
    """Create the directories of a new cluster from the backup FILE, one for each of the --peers.

    On each node's machine, stop the node, move its old log_dir away, and copy the new directory into an empty one.
    Never copy over an old directory. The cluster is available once a majority is running. The old and new clusters
    reject each other.

    With --id, only that node's directory is created, so you can run the command on its machine. It then prints the
    commands for the other machines, which need a copy of the same FILE. Directories that are created from different
    files, or without the token, belong to different clusters, none of which has a majority.

    If FILE is -, the backup is read from stdin.
    """
    members = parse_peers(peers)
    with _backup_streams.as_file(file) as path:
        report = rebuilt(path, into, members, node_id, token)
    if _render.wants_json(output):
        _render.print_json(report)
        return
    _render.paragraph(f"created from {file}: {', '.join(report['directories'])}")
    print_next_steps(["snapshot", "restore", file], "a copy of the same file", members, node_id, report["token"])


def print_next_steps(
    command: Sequence[str], needs: str, members: Mapping[int, str], node_id: int | None, token: str
) -> None:
    """Prints how to install restored directories. With --id, it adds the `command` for each other machine."""
    others = [other for other in members if node_id is not None and other != node_id]
    _render.paragraph(_INSTALL_ADVICE)
    if not others:
        return
    _render.paragraph(f"within a day, run these on the other machines, with {needs}:")
    named = ",".join(f"{member}={addr}" for member, addr in members.items())
    for other in others:
        words = [*command, "--id", str(other), "--peers", named, "--token", token]
        _render.line(f"  raftify_cli {shlex.join(words)}")


# ---- a directory -----------------------------------------------------------------------------------------------------------------------------


@click.command("check", short_help="Verify the integrity of a node's directory.")
@click.argument("directory", metavar="DIR", callback=_arguments.path)
@_progress.option
@_options.text_output_option
def _check(directory: str, output: str | None) -> None:
    """Read all of DIR, a node's directory or a backup, and report any damage.

    Nothing is written, and the node may be running. The exit code is 0 if DIR is intact, and 6 if it is damaged.
    """
    found = look(directory)
    found.pop("head", None)
    if _render.wants_json(output):
        _render.print_json(found)
    else:
        whole = [f"{directory} is intact: {contents(found)}"] if found["whole"] else []
        for line in (*whole, *found.get("notes", ())):
            _render.paragraph(line)
        if "recoverable" in found:
            _render.paragraph(
                "a copy of a running node's directory can look like this; `raftify_cli recover` can use everything up "
                f"to index {found['recoverable']['index']}"
            )
    if not found["whole"] and found["kind"] == "backup":
        raise CliError(_damaged(found), ExitCode.CORRUPT)
    if not found["whole"]:
        node = found.get("node_id", "ID")
        raise CliError(
            f"{directory} is damaged: {'; '.join(found['problems'])}. If a majority of the cluster is running, start "
            "the node with a new id and an empty directory, then run: raftify_cli member replace ADDR "
            f"{node} NEW-ID NEW-ADDR. Without a majority, see: raftify_cli recover --help",
            ExitCode.CORRUPT,
        )


@click.command("recover", short_help="Create a new cluster from the survivors of a lost majority.")
@click.argument("directories", metavar="DIR...", nargs=-1, required=True, callback=_arguments.path)
@_peers
@_into("recovered")
@click.option(
    "--skip",
    type=click.IntRange(min=1, max=2**64 - 1),
    metavar="INDEX",
    help="Skip the command at this index, which stops every node.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@_progress.option
@_options.text_output_option
def _recover(
    directories: tuple[str, ...], peers: tuple[str, ...], into: str, skip: int | None, yes: bool, output: str | None
) -> None:
    """Create a new cluster from the surviving nodes' directories, after a majority is permanently lost.

    Stop the surviving nodes first, copy their directories to this machine, and pass them all. The one with the
    newest log is used, with all its entries. Data that only the lost nodes had is lost. DIR is not modified.

    DIR may also be a copy that was made while its node was running. If it is incomplete, the newest state that it
    holds is used, and a warning says which writes are lost.

    A new directory is created for each of the --peers. On each node's machine, move the old log_dir away, and copy the
    new directory into an empty one. Never copy over an old directory. If a lost node comes back, it is rejected and stops.

    Use --skip if every node stops at the same command, even after a restart. In that case, pass the directories of
    all nodes, so that nothing else is lost.
    """
    members = parse_peers(peers)
    found = {directory: _recoverable_part(look(directory)) for directory in directories}
    newest = newest_of(found)
    left_out = "" if skip is None else command_at(skip, newest, found)
    others = len(directories) - 1
    _check_outvoted(newest, others)
    if not yes:
        for directory, one in found.items():
            state = contents(one) if "index" in one else "; ".join(one["problems"])
            _render.paragraph(f"{'*' if directory == newest else ' '} {directory}: {state}", err=True)
        _render.paragraph(warning(newest, found[newest], others), err=True)
    if "recoverable" in found[newest]:
        _render.paragraph(_incomplete_warning(newest, found[newest]), err=True)
    if not yes:
        if left_out:
            _render.paragraph(
                f"{left_out} will be skipped permanently, and its caller will not be notified. Do this only if every "
                f"node stops there with `apply failed at index {skip}`, and you can neither fix the cause nor deploy "
                "code that rejects the command.",
                err=True,
            )
        _render.confirm("Create the new cluster?", "add --yes to confirm")
    report = rebuilt(newest, into, members, None, "", skip=skip or 0)
    for directory in report["directories"]:
        record_recovered_code(directory, [newest, *directories])
    if _render.wants_json(output):
        _render.print_json({"from": newest, **report})
        return
    _render.paragraph(
        f"created from {newest}, with everything up to index {report['last_index']}: {', '.join(report['directories'])}"
    )
    if left_out:
        _render.paragraph(f"{left_out} was skipped")
    if report["unconfirmed"]:
        _render.paragraph(
            f"the last {report['unconfirmed']} entries may never have been acknowledged; they are now committed"
        )
    _render.paragraph(_INSTALL_ADVICE)


def _recoverable_part(found: dict[str, Any]) -> dict[str, Any]:
    """Describes an incomplete directory by the part of it that can be recovered."""
    return {**found, **found.get("recoverable", {})}


def _check_outvoted(directory: str, others: int) -> None:
    """Only the operator may choose a state that the majority has outvoted."""
    try:
        if not inspect(Path(directory), limit=0)["is_outvoted"]:
            return
    except RaftError:
        return  # a damaged directory gets its own warning

    if others:
        raise CliError(
            f"{directory} has the newest log, but the majority had outvoted its state. Leave it out to recover the "
            "majority's state, which may lack the newest writes. To keep its state, pass only this directory"
        )
    _render.paragraph(f"Warning: the majority had outvoted the state in {directory}.", err=True)


def _incomplete_warning(directory: str, found: Mapping[str, Any]) -> str:
    known_loss = (
        f", and the log had reached index {found['known_index']}" if found["known_index"] > found["index"] else ""
    )
    return (
        f"Warning: {directory} is incomplete, because it was copied while its node was running, or is damaged: "
        f"{'; '.join(found['problems'])}. Any writes after index {found['index']} are lost, including acknowledged "
        f"ones{known_loss}. If you have a newer backup or directory, use that instead. If the store keeps its own "
        "state on disk, delete that state on every machine."
    )


def newest_of(found: Mapping[str, Mapping[str, Any]]) -> str:
    """Returns the directory whose log is the newest, as elections count: the last entry has the highest
    term, and among equals the highest index."""
    for directory, one in found.items():
        if one["kind"] != "directory":
            raise InvalidUsage(
                f"{directory}: this is a backup; restore it with: raftify_cli snapshot restore {directory}"
            )
    readable = {directory: one for directory, one in found.items() if "index" in one}
    if not readable:
        reasons = "; ".join(problem for one in found.values() for problem in one["problems"])
        raise CliError(f"no directory can be read: {reasons}; restore a backup", ExitCode.CORRUPT)
    if len({one["incarnation"] for one in readable.values()}) > 1:
        raise InvalidUsage("the directories belong to different clusters; pass the directories of one cluster only")

    def position(name: str) -> tuple[int, int]:
        return readable[name]["term"], readable[name]["index"]

    incomplete = [name for name in readable if "recoverable" in readable[name]]
    others = [name for name in readable if name not in incomplete]
    # A directory with other damage may still be of use, but only if there is no intact one.
    preferred = [name for name in others if readable[name]["whole"]] or others
    # The first of equal logs is chosen, so an incomplete directory has to be newer.
    return max([*preferred, *incomplete], key=position)


def command_at(index: int, newest: str, found: Mapping[str, Mapping[str, Any]]) -> str:
    """Returns the command at this index in words. Raises an error if a node is known to have applied it,
    or if there is none."""
    for directory, one in found.items():
        if one.get("snapshot") and one["snapshot"]["index"] >= index:
            raise InvalidUsage(
                f"--skip: the command at index {index} has been applied, because the snapshot of {directory} includes "
                "it; pass the index at which every node stops"
            )
    if "recoverable" in found[newest]:  # its entries cannot be listed, but the recovery checks the index too
        return f"the command at index {index}"
    entries = _persisted.report(newest, index, 1)["entries"]
    if not entries or entries[0]["index"] != index or not _persisted.is_command(entries[0]):
        raise InvalidUsage(
            f"--skip: there is no command at index {index}; list the entries with: raftify_cli debug persisted {newest}"
        )
    return f"the command at index {index}, {_render.short(_persisted.entry_view(entries[0], None, False)['data'])},"


def warning(directory: str, found: Mapping[str, Any], others: int) -> str:
    looked = "the newest of these" if others else "the only directory given (with several, the newest is used)"
    return (
        f"The new cluster starts from {directory}, {looked}. Commands that were stored only on the lost nodes are "
        f"lost, including acknowledged ones, and their number is unknown. If a majority of the {len(found['voters'])} "
        "voters can still be started, start them instead, and nothing is lost."
    )


# ---- parts -----------------------------------------------------------------------------------------------------------------------------------


def look(path: str) -> dict[str, Any]:
    """Returns what the library says of a directory or backup."""
    if not Path(path).exists():
        raise InvalidUsage(f"{path}: no such file or directory; check the path")
    with _progress.polled(lambda: f"verifying {_render.size_text(_progress.bytes_in(path))}"):
        return check(path)


def rebuilt(
    source: str, into: str, members: Mapping[int, str], node_id: int | None, token: str, log: str = "", **options: Any
) -> dict[str, Any]:
    """Creates a new cluster from a directory, from a backup, or from a backup and the archived `log` after it."""
    if not Path(source).exists():
        raise InvalidUsage(f"{source}: no such file or directory; check the path")
    if token and node_id is None:
        raise InvalidUsage("--token requires --id, because it applies to one node's directory")
    build = partial(restore_log, source, log) if log else partial(rebuild, source)

    def written() -> str:
        size = _progress.bytes_in(f"{Path(into)}{_UNFINISHED}") or _progress.bytes_in(into)
        if log or Path(source).is_dir():  # each new node gets a copy of the log, so the total is unknown
            return f"{'restoring' if log else 'recovering'}: {_render.size_text(size)} written"
        total = _progress.bytes_in(source)
        if size >= total:
            return f"restoring: verifying {_render.size_text(total)}"
        return f"restoring: {size / total:.0%} of {_render.size_text(total)}"

    try:
        with _progress.polled(written):
            report = build(into, members, node_id=node_id or 0, token=token, **options)
    except InvalidConfig as error:
        known = look(source).get("members") if error.message.startswith("peers:") else None
        if not known:
            raise
        where = "the archive" if log else source
        raise InvalidUsage(f"--{one_line(error)}; the members in {where} are {members_text(known)}") from error
    if report["clock_behind"]:
        _render.paragraph(
            "warning: the source was restored or recovered with a clock that was ahead of this machine's. New fencing tokens "
            "exceed those of the source's cluster, but restoring an older backup later may lower them. If this machine's "
            f"clock is wrong, delete {into}, set the clock and run the command again.",
            err=True,
        )
    return report


def contents(found: Mapping[str, Any]) -> str:
    """Returns what a directory or a backup holds, in words."""
    if found["kind"] == "backup":
        return f"a backup with everything up to index {found['index']}, written {time_text(found['time_us'])}"
    snapshot = f", with a snapshot at index {found['snapshot']['index']}" if found["snapshot"] else ""
    return (
        f"node {found['node_id']}, the log ends at index {found['index']} of term {found['term']}{snapshot}; last "
        f"written {time_text(found['time_us'])}"
    )


def class_of(head: str | None) -> dict[str, Any] | None:
    """Returns the name and the version of the class whose state it is, or None for a store of bytes."""
    try:
        read = head_of(bytes.fromhex(head or ""))
    except FormatTooNew as error:
        raise CliError(one_line(error), code_of(error)) from error
    except ValueError, LookupError, TypeError, RecursionError, RaftError:
        return None
    return {"name": read["class"], "version": read["version"]}


def members_text(members: Mapping[str, str]) -> str:
    return ", ".join(f"{member}={members[member]}" for member in sorted(members, key=int))


def time_text(time_us: int) -> str:
    """Returns a time of the cluster's clock."""
    if not time_us:  # nothing has been committed yet since the cluster began
        return "at an unknown time"
    try:
        return datetime.fromtimestamp(time_us / 1e6, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
    except ValueError, OverflowError, OSError:
        return "at an unknown time"


COMMANDS = (snapshot, _check, _recover)
