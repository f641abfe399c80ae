"""The command `demo`."""

import click

from ._exit import InvalidUsage
lazy from ..demo._cluster import CannotDo
lazy from ..demo._main import run


@click.command(short_help="Run an interactive demo cluster with a web page.")
@click.option(
    "--port", type=click.IntRange(min=1, max=65535), help="Port of the web page. Default: 8070, or any free port."
)
@click.option("--open", "open_browser", is_flag=True, help="Open the page in the browser.")
def demo(port: int | None, open_browser: bool) -> None:
    """Start three nodes on this machine, with a web page that shows them live. Use its buttons to kill nodes, cut
    their links or add new ones.

    Ctrl-C stops the demo and removes its data. The page is only reachable from this machine.
    """
    try:
        run(port, open_browser)
    except CannotDo as error:
        raise InvalidUsage(str(error)) from error


COMMANDS = (demo,)
