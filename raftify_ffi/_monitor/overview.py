"""A summary of the queues, locks, timers and prefixes in a node's own state. It holds names and numbers, and no values."""

import asyncio
import zlib
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from .._classes.definition.layout import Layout
from .._classes.definition.replicated import layout_of
from .._util.escape import escape

JOB_STATES: Final = ("waiting", "delayed", "taken", "dead")
#: How many queues, locks and timers are reported by name.
MAX_NAMED_ROWS: Final = 100
_MAX_NAME_CHARS: Final = 120


class LockRow(NamedTuple):
    name: str
    kind: str
    holders: int
    waiters: int


class TimerRow(NamedTuple):
    name: str
    queue: str
    schedule: str
    #: The Unix time at which it fires next, if that is known.
    next_at: float | None


class PrefixRow(NamedTuple):
    name: str
    size: int
    quota: int | None


@dataclass
class Section:
    """The queues, the locks, the timers, the caches or the prefixes."""

    #: How many there are, and sums over all of them.
    count: int = 0
    totals: Counter[str] = field(default_factory=Counter)
    #: A bounded number of them: `kit.QueueStats`, `LockRow`, `TimerRow` or `PrefixRow`.
    rows: list[Any] = field(default_factory=list)


#: The sections `queues`, `locks`, `timers`, `caches` and `prefixes`. One is missing if the state has no such part. The
#: last two are also missing if they would be empty.
Overview = dict[str, Section]
#: Adds a part to an overview, with a prefix for its names. It works in short steps, whose cost does not depend on the
#: size of the part.
Reader = Callable[[Any, Overview, str], Iterator[None]]


def _paths(layout: Layout, cls: type) -> Iterator[tuple[str, ...]]:
    """Yields the paths of the parts of a class. Dicts of parts are skipped, because their number is unbounded."""
    for name, part in layout.parts.items():
        if part.key is None:
            if issubclass(part.cls, cls):
                yield (name,)
            yield from ((name, *path) for path in _paths(part.layout, cls))


async def read_overview(state: Callable[[], Awaitable[Any]], readers: Mapping[type, Reader]) -> Overview | None:
    """Reads the overview, or returns None if that was interrupted. `state` returns the state once no command is in
    progress. `readers` has the reader for each class of part."""
    overview: Overview = defaultdict(Section)
    for cls, reader in readers.items():
        root = await state()
        paths = [*([()] if isinstance(root, cls) else []), *_paths(layout_of(type(root)), cls)]
        for path in paths:
            part = root
            for name in path:
                part = getattr(part, name, None)  # a part of a later version does not exist yet
            # With several parts of one class, names are only unique together with their part.
            prefix = f"{'.'.join(path)}/" if len(paths) > 1 else ""
            for _ in () if part is None else reader(part, overview, prefix):
                await asyncio.sleep(0)
                if await state() is not root:  # a snapshot or a new version has replaced it
                    return None
    return dict(overview)


def shown_name(name: str) -> str:
    """Returns a name that is short and printable. If that changes it, a checksum keeps it distinct from others."""
    shown = escape(name[:_MAX_NAME_CHARS])
    return name if name and shown == name else f"{shown}~{zlib.crc32(name.encode(errors='replace')):08x}"
