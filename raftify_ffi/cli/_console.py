"""The console that prints tables and styled text."""

from collections.abc import Iterable

from rich.console import Console, ConsoleOptions, RenderableType
from rich.segment import Segment

from .._util.escape import escape


class EscapingConsole(Console):
    def render(self, renderable: RenderableType, options: ConsoleOptions | None = None) -> Iterable[Segment]:
        """Escapes control characters in text that has not passed through `_render.printable`."""
        for segment in super().render(renderable, options):
            is_safe = segment.control or segment.text.isprintable()
            yield segment if is_safe else Segment(escape(segment.text, keep="\n"), segment.style)

    def on_broken_pipe(self) -> None:
        """Raises `BrokenPipeError`. rich itself would end the program with exit code 1, but it is
        no failure if the reader has closed the pipe."""
        raise BrokenPipeError
