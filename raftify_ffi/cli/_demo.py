"""The command `demo`."""

from __future__ import annotations

import click

from ._exit import CliError, ExitCode


@click.command(short_help="Show a cluster on a web page, to be tried out.")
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


COMMANDS = (demo,)
