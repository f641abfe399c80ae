"""The quotas of prefixes, and what each prefix uses. The leader enforces them (`_capacity/limits.py`).

The prefix of a stored name is the text before its first colon, which is how a cluster URL's prefix is stored.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Annotated, Final

import msgspec
from msgspec import Meta, msgpack

from .. import Refused, Replicated, command
from .._capacity.ledger import Measured
from .._classes.definition.costs import costs
from .._classes.definition.format_markers import added_in
from .._model.call_format import read_call
from .._model.url import is_prefix
from .._tables.typed import Table
from ._common.declaration import kit_part

#: Every node tracks the size of each such prefix.
MAX_QUOTAS: Final = 1000
#: The search for other prefixes reads this many pages of names from each part, and skips the names of a known prefix.
_MAX_PAGES: Final = 50
_PAGE_NAMES: Final = 100
_MAX_OTHERS: Final = 1000
#: The parts whose entries count towards their prefix. The buffer of channels is shared and bounded.
PREFIXED_PARTS: Final = ("counters", "dicts", "leases", "limits", "queues", "sets")


@dataclass(frozen=True)
class PrefixUsage:
    """The size of the data under a prefix, and its quota if it has one, in bytes."""

    prefix: str
    size: int
    quota: int | None


@kit_part
class PrefixQuotas(Replicated):
    limits: Table[str, int]
    #: The index of the last change.
    changed_at: int

    def __init__(self) -> None:
        self.limits, self.changed_at = Table(), 0

    @added_in(3)
    @costs()
    @command(frees_space=True)
    def set_prefix_quota(self, prefix: str, quota: Annotated[int, Meta(ge=1)] | None) -> None:
        """Sets or removes the quota of a prefix."""
        if not 0 < len(prefix) <= 100 or ":" in prefix:
            raise Refused("a prefix must have 1 to 100 characters, and no colon", code="raftify.wrong_call")
        if quota is None:
            self.limits.pop(prefix, None)
        elif prefix in self.limits or len(self.limits) < MAX_QUOTAS:
            self.limits[prefix] = quota
        else:
            raise Refused(
                f"{MAX_QUOTAS:,} prefixes already have a quota, which is the limit; remove one that is no longer in use",
                code="too_many",
                data={"limit": MAX_QUOTAS},
            )
        self.changed_at = self.raft.index


class _Named(msgspec.Struct):
    """The arguments that name what a command adds data to."""

    name: str = ""
    queue: str = ""


_read_name: Final = msgpack.Decoder(_Named).decode
_read_path: Final = msgpack.Decoder(tuple[str]).decode


def _prefix_of(part: str, name: str) -> str:
    """The name of a lease starts with its kind."""
    prefix, colon, _ = (name.partition("/")[2] if part == "leases" else name).partition(":")
    return prefix if colon else ""


@dataclass(frozen=True)
class Prefixes:
    """A view of a state by prefix."""

    quotas: PrefixQuotas
    containers: Sequence[Measured]
    #: Returns the names in a part that follow a name, in order and up to a number.
    name_page: Callable[[str, str | None, int], list[str]]

    def size(self, prefix: str) -> int:
        """Measures a prefix, which need not have a quota."""
        return int(sum(container.usage(f"{prefix}:") for container in self.containers))

    def of_call(self, call: bytes) -> str:
        try:
            decoded = read_call(call)
            (part,), named = _read_path(decoded.path), _read_name(decoded.arguments)
        except ValueError, RecursionError, msgspec.MsgspecError:
            return ""
        return _prefix_of(part, named.name or named.queue) if part in PREFIXED_PARTS else ""

    def scan(self) -> Iterator[PrefixUsage | None]:
        """Yields the prefixes with a quota, and then the others, in short steps that None separates."""
        limits, others = dict(self.quotas.limits), set[str]()
        for found in self._search():
            others.update(prefix for prefix in found if prefix and prefix not in limits and is_prefix(prefix))
            yield None
        for prefix in (*limits, *sorted(others)[:_MAX_OTHERS]):
            yield PrefixUsage(prefix, self.size(prefix), limits.get(prefix))

    def _search(self) -> Iterator[Iterable[str]]:
        """Yields the prefixes in each page of names."""
        for part in PREFIXED_PARTS:
            after = None
            for _ in range(_MAX_PAGES):
                names = self.name_page(part, after, _PAGE_NAMES)
                yield {_prefix_of(part, name) for name in names}
                if len(names) < _PAGE_NAMES:
                    break
                start, colon, _rest = names[-1].partition(":")
                after = max(names[-1], f"{start}:\U0010ffff") if colon else names[-1]
