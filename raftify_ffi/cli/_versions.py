"""The `version` command group: the package's version, and the versions of a cluster's state machine."""

import json
from collections.abc import Awaitable
from typing import Any
lazy from importlib import metadata

import click

from .._errors import ApplyError
from .._ffi.library import is_development_build
from .._model.status import Versions
from . import _cluster, _differences, _options, _render, _status
from ._activation import ActivationWatch
from ._exit import CliError, ExitCode, one_line
from ._library_format import describe_format, format_json
lazy from .._client.client import RaftServiceClient


@click.group(invoke_without_command=True, short_help="Show the version of the package, or of the state machine.")
@_options.output_option
@click.pass_context
def version(context: click.Context, output: str | None) -> None:
    """Show the package version. Use `show` and `set` for the version of the cluster's state machine."""
    if context.invoked_subcommand is not None:
        return
    try:
        number = metadata.version("raftify_ffi")
    except metadata.PackageNotFoundError as error:
        raise CliError(
            "raftify_ffi was imported from a source folder, but is not installed; install it with: make setup"
        ) from error
    # Unlike other commands this one writes plain text into a pipe too, because it has only one word
    # to say.
    facts, text = {"version": number}, number
    if is_development_build():
        facts["build"], text = "development", f"{number} (development build)"
    click.echo(json.dumps(facts) if output == "json" else text)


@version.command("show", short_help="Show the active version, and the versions that each member supports.")
@_options.any_node
@_options.online
def version_show(addr: str, timeout: float, output: str | None) -> None:
    """Show the active version of the cluster's state machine, the versions that each member supports, and which
    members still need the previous version's class.
    """
    view = _status.view_of(addr, timeout)
    newest = view.member_status()
    versions = newest.versions or Versions(in_force=1)
    snapshots = {status.node_id: status.snapshot_index for status in view.statuses}
    in_force, since = versions.in_force, versions.since_index
    members: list[dict[str, Any]] = [
        {"id": node, "knows": versions.known.get(node), "snapshot_index": snapshots.get(node)}
        for node in newest.members
    ]
    # Members whose store could not go over to the version: it still is as it was before.
    refused = sorted(status.node_id for status in view.statuses if status.versions and status.versions.refused)
    # A member applies older entries again until it has a snapshot from after the change.
    waiting = [one["id"] for one in members if (one["snapshot_index"] or 0) < since or one["id"] in refused]
    if _render.wants_json(output):
        told = {"version": in_force, "since_index": since, "members": members, "refused_by": refused}
        _render.print_json({**told, "older_needed_by": waiting, "format": format_json(newest)})
        return
    console = _render.console()
    console.print(_render.styled(f"version {in_force} is active" + (f" since index {since}" if since else "")))
    rows = [[one["id"], ", ".join(map(str, one["knows"] or ["?"])), one["snapshot_index"]] for one in members]
    console.print(_render.table(None, ("id", "knows", "snapshot_index"), rows))
    if refused:
        nodes = ", ".join(map(str, refused))
        text = (
            f"the store failed to upgrade on: {nodes}. Deploy a fixed application to every member, then run: "
            f"raftify_cli version set ADDR {in_force}"
        )
        console.print(text)
    elif since and waiting:
        nodes = ", ".join(map(str, waiting))
        console.print(f"the previous version is still needed, until these nodes take a new snapshot: {nodes}")
    elif since:
        console.print(
            "older versions are no longer needed, and can be removed. To restore a backup or an archive from before "
            f"index {since}, keep a release that has them"
        )
    has_newer = any(max(one["knows"] or [0]) > in_force for one in members)
    if has_newer and _differences.known(newest):
        console.print("no version is activated while the members' states differ; see `raftify_cli verify ADDR`")
    console.print(_render.styled(describe_format(newest)))


@version.command("set", short_help="Activate the next version.")
@_options.any_node
@click.argument("number", type=click.IntRange(min=1), metavar="VERSION")
@click.option("--force", is_flag=True, help="Activate it even if the members' states differ, and without a rehearsal.")
@_options.changes
def version_set(addr: str, number: int, force: bool, timeout: float, output: str) -> None:
    """Activate VERSION of the cluster's state machine, on all members at the same log entry.

    Every member must run an application that supports it, and their states must not differ. Activation
    cannot be undone, so the members first rehearse a datastore's migration on copies of the state, and refuse it if
    their results could differ. While the nodes convert their state, this shows their progress, and waits beyond --timeout.
    """

    def activate(client: RaftServiceClient) -> Awaitable[None]:
        return client.set_version(number, force=force, timeout=timeout)

    watch = ActivationWatch(_cluster.split_addrs([addr]), number, timeout, shows_progress=output != "json")
    try:
        leader = _cluster.change(addr, timeout, lambda client: watch.follow(activate(client)))
        if leader is not None:
            _cluster.change(leader, timeout, activate)  # only a reply proves it, and repeating it is harmless
    except ApplyError as error:
        if not error.committed:
            raise
        raise CliError(f"the upgrade to version {number} has failed: {one_line(error)}", ExitCode.REJECTED) from error
    _render.say(output, f"version {number} is active", {"version": number})


COMMANDS = (version,)
