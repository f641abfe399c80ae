"""The `archive` group, and `archive run`, which backs up a cluster continuously."""

import asyncio
import math
from contextlib import ExitStack, closing

import click

from .._archive.catalog import open_destination
from .._model.address import checked_address
from .._util.scratch import delete_abandoned
from .._util.threads import tell
from . import _archive_check, _archive_log, _archive_restore, _arguments, _cluster, _options
from ._serve_logs import logging_to_stderr
from ._times import Span, span_text
lazy from .._archive.archiver import Archiver
lazy from .._archive.port import ArchiverPort
lazy from .._ffi.logs import raft_log
lazy from .._node.signals import EndSignals


@click.group(short_help="Back up continuously, and restore to any second.")
def archive() -> None:
    """Back up a cluster continuously, and restore it to any second."""


@archive.command("run", short_help="Archive a running cluster until stopped.")
@_options.any_node
@click.argument("destination", callback=_arguments.not_a_stream)
@click.option(
    "--keep",
    metavar="TIME",
    type=Span(),
    help="Delete what no restore within this period needs, such as 30d.  [default: keep everything]",
)
@click.option("--once", is_flag=True, help="Archive up to now, and exit with 0 only if that state can be restored.")
@click.option(
    "--upload-interval",
    metavar="TIME",
    type=Span(min_seconds=0.01),
    default="1s",
    show_default=True,
    help="Upload new writes this often.",
)
@click.option(
    "--base-interval",
    metavar="TIME",
    type=Span(),
    default="1d",
    show_default=True,
    help="Take a base backup at least this often, if there are new writes.",
)
@click.option(
    "--http",
    metavar="HOST:PORT",
    help="Serve /metrics, /healthz and /readyz here, without authentication or TLS.  [default: off]",
)
def _run(
    addr: str,
    destination: str,
    keep: float | None,
    once: bool,
    upload_interval: float,
    base_interval: float,
    http: str | None,
) -> None:
    """Take a base backup, and then copy every committed write to DESTINATION, a second or two later.

    DESTINATION is a directory, or s3://BUCKET/PREFIX. S3 needs the extra `s3`, and reads AWS_ACCESS_KEY_ID,
    AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL. TMPDIR needs room for one backup.

    It runs until Ctrl-C or SIGTERM, and continues where it left off when you start it again. The exit code is 0
    only if the last writes can be restored.
    """
    archiver = Archiver(
        _cluster.split_addrs([addr]),
        open_destination(destination),
        credentials=_cluster.chosen_credentials(),
        keep=keep or math.inf,
        interval=upload_interval,
        base_interval=base_interval,
        once=once,
    )

    async def work(signals: EndSignals) -> None:
        loop = asyncio.get_running_loop()
        signals.call_on_first(lambda: tell(loop, archiver.stop))
        if keep:
            raft_log.info("keeping what a restore within the last %s needs, and deleting the rest", span_text(keep))
        delete_abandoned()
        await archiver.run()

    with logging_to_stderr("info", as_json=False), EndSignals() as signals, ExitStack() as stack:
        if http is not None:
            stack.enter_context(closing(ArchiverPort(archiver, checked_address(http, "--http"))))
        asyncio.run(work(signals))


archive.add_command(_archive_check.list_periods)
archive.add_command(_archive_check.verify)
archive.add_command(_archive_log.log)
archive.add_command(_archive_restore.restore)
archive.add_command(_archive_restore.export)

COMMANDS = (archive,)
