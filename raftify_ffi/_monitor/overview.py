"""A summary of the queues, locks and timers in a node's own state. It holds names and numbers, and no stored values.

The kit is above this layer, so it registers its readers in `READERS`.
"""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from .._replicated.layout import Layout
from .._replicated.replicated import layout_of
from .._util.escape import escape

#: How many queues, locks and timers are read at most, and how many of them before the event loop gets a turn.
MAX_ROWS: Final = 10_000
_PAGE_ROWS: Final = 500
#: How many of them are reported by name.
MAX_NAMED_ROWS: Final = 100
_MAX_NAME_CHARS: Final = 120


class QueueRow(NamedTuple):
    name: str
    waiting: int
    delayed: int
    taken: int
    dead: int
    workers: int
    #: The Unix time since which the oldest waiting job has waited. None if there is none, or in library format 1.
    oldest_at: float | None


class LockRow(NamedTuple):
    #: With its kind, as in `lock/report`.
    name: str
    holders: int
    waiters: int


class TimerRow(NamedTuple):
    name: str
    queue: str
    schedule: str
    #: The Unix time at which it fires next, if that is known.
    next_at: float | None


@dataclass
class Section:
    """The rows of one kind, in order of name within each part."""

    rows: list[Any] = field(default_factory=list)
    #: Whether there are more than `MAX_ROWS`.
    truncated: bool = False


#: The sections `queues`, `locks` and `timers`. One is missing if the state has no such part.
Overview = dict[str, Section]
#: Returns up to so many rows of a part that follow a name, at a cost that does not depend on the number of jobs.
Reader = Callable[[Any, str | None, int], Sequence[Any]]
#: By section: the class of its parts, and their reader.
READERS: Final[dict[str, tuple[type, Reader]]] = {}


def _paths(layout: Layout, cls: type) -> Iterator[tuple[str, ...]]:
    """Yields the paths of the parts of a class. Dicts of parts are skipped, because their number is unbounded."""
    for name, part in layout.parts.items():
        if part.key is None:
            if issubclass(part.cls, cls):
                yield (name,)
            yield from ((name, *path) for path in _paths(part.layout, cls))


async def read_overview(state: Callable[[], Awaitable[Any]]) -> Overview:
    """Reads the overview. `state` returns the state once no command is in progress."""
    overview: Overview = {}
    for kind, (cls, reader) in READERS.items():
        root = type(await state())
        paths = [*([()] if issubclass(root, cls) else []), *_paths(layout_of(root), cls)]
        for path in paths:
            section, after = overview.setdefault(kind, Section()), None
            # With several parts of one class, names are only unique together with their part.
            part_name = f"{'.'.join(path)}/" if len(paths) > 1 and kind != "locks" else ""
            while not section.truncated:
                part = await state()
                for name in path:
                    part = getattr(part, name, None)  # a part of a later version does not exist yet
                page = () if part is None else reader(part, after, _PAGE_ROWS)
                section.rows += [row._replace(name=part_name + row.name) for row in page] if part_name else page
                section.truncated = len(section.rows) > MAX_ROWS
                del section.rows[MAX_ROWS:]
                if len(page) < _PAGE_ROWS:
                    break
                after = page[-1].name
                await asyncio.sleep(0)
    return overview


def shown_name(name: str) -> str:
    """Returns a name that is short and printable. If that changes it, a checksum keeps it distinct from others."""
    shown = escape(name[:_MAX_NAME_CHARS])
    return name if name and shown == name else f"{shown}~{zlib.crc32(name.encode(errors='replace')):08x}"
