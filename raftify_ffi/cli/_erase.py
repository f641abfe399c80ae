"""The command `erase`, which removes deleted data from the members' files."""

import dataclasses
from collections.abc import Iterator

import click

from . import _differences, _options, _render
from ._exit import CliError, ExitCode
from ._progress import Progress
from ._verify import cluster_view, follow, work_timeout_option
lazy from .._model.erasure import ErasureResult, ErasureStatus


@click.command(short_help="Remove deleted data from every member's files.")
@_options.any_node
@click.option(
    "--delete-saved-states",
    is_flag=True,
    help="Also delete the states that members have saved before a repair or a catch-up.",
)
@click.option("--skip-archiver", is_flag=True, help="Do not wait for an archiver. That can leave a gap in its archive.")
@work_timeout_option
@_options.sentence_option
def erase(addr: str, delete_saved_states: bool, skip_archiver: bool, timeout: float, output: str) -> None:
    """Remove the data that has been deleted or overwritten from every member's files. The cluster keeps serving.

    This also clears the history of dicts and channels, and the results that are kept for retries. It then names what
    remains. The exit code is 5 if a member has not confirmed the erasure; it erases its files once it can. Ctrl-C stops
    the waiting, but not an erasure that has started.
    """
    _, newest = cluster_view(addr, timeout)
    with Progress() as progress:

        def show(status: ErasureStatus) -> None:
            waiting = f"waiting for {_differences.nodes(status.waiting_for)}" if status.waiting_for else "finishing"
            progress.show(f"erasing at index {status.index}: {waiting}")

        result = follow(
            addr,
            "erasure",
            timeout,
            lambda client: client.erase(
                delete_saved_states=delete_saved_states, skip_archiver=skip_archiver, on_progress=show
            ),
        )

    confirmed = [node for node in newest.members if node not in result.absent]
    if output == "json":
        _render.print_json({"confirmed": confirmed, **dataclasses.asdict(result)})
    else:
        _render.line(f"erased the data deleted before index {result.index} on {_differences.nodes(confirmed)}")
        _render.line("it may remain in:")
        for text in _remains(result):
            _render.line(f"  - {text}")
    if result.absent:
        raise CliError(
            f"{_differences.nodes(result.absent)} did not confirm the erasure. An absent member erases its files when it "
            "returns; start it and run erase again, or remove it and destroy its directory",
            ExitCode.UNHEALTHY,
        )


def _remains(result: ErasureResult) -> Iterator[str]:
    for node in result.absent:
        yield f"the files of node {node}, which is absent"
    if result.dead_letters:
        yield f"dead letters ({result.dead_letters}); see `queue list` and `queue dead`, delete them with `queue remove`, and erase again"
    if result.unfinished_jobs:
        yield f"unfinished jobs ({result.unfinished_jobs}); see `queue list` and `queue jobs`, and erase again once they are done or removed"
    if result.retired:
        yield f"the retired fields {', '.join(result.retired)}, until a migration drops them"
    for node, paths in sorted(result.saved_states.items()):
        for path in paths:
            yield f"the saved state {path} on node {node}; --delete-saved-states deletes it"
    if result.has_store_files:
        yield "the store's own files, such as a SQL database's free pages and write-ahead log"
    yield "earlier backups, archives and exports, and the directories of removed members or from before a restore"
    yield "your own logs, where an error can quote a value"


COMMANDS = (erase,)
