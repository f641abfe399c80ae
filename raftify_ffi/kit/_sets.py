"""Shared sets: their state machine and handles."""

import copy
from collections.abc import AsyncIterator, Iterable, Iterator
from itertools import groupby, repeat
from operator import itemgetter
from typing import Annotated, Any, ClassVar, Final

from .. import ProposalTooLarge, Replicated, command, query
from .._classes.definition.arguments import MAX_COMMAND_ITEMS
from .._classes.definition.costs import costs, reserve_result
from .._classes.definition.format_markers import Added, Removed
from .._client.blocking_watch import BlockingWatch
from .._context.restored_fields import lost_in
from .._errors import InvalidArgument
from .._tables.byte_table import entry_size
from .._tables.field import pieces
from .._tables.ordered import GroupedTable, StoredGroups, group_overhead, in_order
from ._common.declaration import kit_part
from ._common.grouped_rows import GroupedRows
from ._common.lengths import MAX_KEY_CHARS, MAX_NAME_CHARS, check_length
from ._common.paging import MAX_PAGE_ITEMS, PageSize, page_of
from ._common.part import PartProxy, Values
from ._common.runner import BlockingHandle
from ._common.values import text_of, value_of, written

#: The longest key in UTF-8, with its MessagePack header.
_MAX_MEMBER_BYTES: Final = 4 * MAX_KEY_CHARS + 5
#: The most bytes of members in one command, each with its header. It fits the default `max_proposal_size`.
_MAX_BATCH_BYTES: Final = 15 << 20
_MEMBER_HEADER_BYTES: Final = 3

#: No value, the previous member and the next one.
_Links = tuple[None, bytes | None, bytes | None]


@lost_in(3, "items", "ends", "has", "get", "count", "first", "keys", "put", "pop")
class Members(GroupedRows, Replicated):
    """The members of each set."""

    #: Formats 1 and 2 store them as linked lists (`Rows`).
    items: Annotated[dict[tuple[str, bytes], _Links], Removed(3)]
    ends: Annotated[dict[str, tuple[bytes, bytes, int]], Removed(3)]
    groups: Annotated[StoredGroups, Added(3, GroupedTable, converted=True)]

    def has(self, row: str, key: bytes) -> bool:
        return self.groups.get(row, key) is not None

    def get(self, row: str, key: bytes) -> None:
        """Members have no value."""

    def put(self, row: str, key: bytes, value: None, *, first: bool = False) -> None:
        if self.groups.put(row, key, b"") is None and first:
            self._move_to_front(row, key)

    def pop(self, row: str, key: bytes) -> None:
        self.groups.pop(row, key)

    def _save_field(self, name: str) -> Iterator[Iterable[Any]]:
        table = copy.copy(self.groups)
        if name == "groups":
            yield pieces(table.steps())
        elif name == "ends":
            yield pieces(row and (row[0], row[1:], len(row[0]) + len(row[1]) + len(row[2])) for row in table.ends())
        else:
            rows = in_order(table.linked_keys())
            yield pieces(row and (row[1:3], (None, *row[3:]), len(row[1]) + 3 * len(row[2])) for row in rows)

    def _load_field(self, name: str, piece: Any) -> None:
        if name == "groups":
            self.groups.load(piece)
        elif name == "ends":
            for set_name in piece:
                self.groups.move_to_end(set_name)
        else:
            for set_name, keys in groupby(piece, itemgetter(0)):
                self.groups.update(set_name, ((member, b"") for _, member in keys))


def _add_growth(name: str, members: list[bytes]) -> int:
    """A table escapes the zero bytes of its keys."""
    overhead = group_overhead(name)
    return sum(entry_size(overhead + len(member) + member.count(0), 0) for member in members)


@kit_part
class Sets(Replicated):
    """The state machine behind `Set`. Empty sets are not stored."""

    #: The queries for which commands report exactly which results they change.
    _NAMED_CHANGES: ClassVar[frozenset[str]] = frozenset(("size", "contents"))

    members: Members

    def __init__(self) -> None:
        self.members = Members()

    @costs(growth=_add_growth)
    @command(frees_space=lambda self, name, members: all(self.members.groups.get(name, one) == b"" for one in members))
    def add(self, name: str, members: list[bytes]) -> int:
        """Adds members, and returns how many of them are new."""
        table = self.members.groups
        if len(name) > MAX_NAME_CHARS and not table.count(name):
            check_length(self, "set name", name)
        for member in members:
            if len(member) > _MAX_MEMBER_BYTES and table.get(name, member) is None:
                check_length(self, "encoded set member", member, _MAX_MEMBER_BYTES)
        self._changes(name)
        return table.update(name, zip(members, repeat(b"")))

    @costs()
    @command(frees_space=True)
    def discard(self, name: str, members: list[bytes]) -> int:
        """Removes members, and returns how many of them were in the set."""
        self._changes(name)
        return sum(self.members.groups.pop(name, member) is not None for member in members)

    def _changes(self, name: str) -> None:
        if (changed := self.raft._changed) is not None:
            changed.update((("size", name), ("contents", name)))

    @query
    def has(self, name: str, member: bytes) -> bool:
        """Returns whether the set contains `member`."""
        return self.members.groups.get(name, member) is not None

    @query
    def size(self, name: str) -> int:
        return self.members.groups.count(name)

    @query
    def contents(self, name: str) -> list[bytes]:
        """Returns the members in insertion order."""
        table = self.members.groups
        reserve_result(f"the set {name[:100]!r}", table.count(name), table.size_of(name))
        return [member for member, _ in table.items(name)]

    @query
    def set_page(self, prefix: str, after: str | None, limit: PageSize) -> dict[str, int]:
        """Returns the sizes of the next sets in order of name, or nothing after the last one."""
        return page_of(self.members.groups.scan_names(prefix, after), limit)

    @query
    def member_page(self, name: str, after: bytes | None = None) -> list[bytes]:
        """Returns the next members of a set in byte order, or nothing after the last one."""
        return list(page_of(self.members.groups.scan(name, b"", after), MAX_PAGE_ITEMS))


#: The allowed member types. Others could be equal in Python but distinct in the state, like 1 and 1.0.
Member = str | int | bytes


def _batches(members: list[bytes]) -> Iterator[list[bytes]]:
    """Splits members into as few commands as the limits allow. Without members, there is one empty command."""
    start = size = 0
    for index, member in enumerate(members):
        size += len(member) + _MEMBER_HEADER_BYTES
        if index > start and (index - start == MAX_COMMAND_ITEMS or size > _MAX_BATCH_BYTES):
            yield members[start:index]
            start, size = index, len(member) + _MEMBER_HEADER_BYTES
    yield members[start:]


class Set:
    """A shared set of strings, integers or bytes."""

    def __init__(self, part: PartProxy, name: str) -> None:
        self._part = part
        self.name = text_of("set()", name)

    async def add(self, *members: Member) -> int:
        """Adds members, and returns how many of them are new."""
        return await self._change(Sets.add, members)

    async def discard(self, *members: Member) -> int:
        """Removes members, and returns how many of them were in the set."""
        return await self._change(Sets.discard, members)

    async def _change(self, method: Any, members: tuple[Member, ...]) -> int:
        return sum([await self._send(method, batch) for batch in _batches([*map(_member, members)])])

    async def _send(self, method: Any, batch: list[bytes]) -> int:
        try:
            count: int = await self._part.call(method, self.name, batch)
        except ProposalTooLarge:  # the nodes have a lower limit than the default
            if not (half := len(batch) // 2):
                raise
            count = await self._send(method, batch[:half]) + await self._send(method, batch[half:])
        return count

    async def has(self, member: Member) -> bool:
        """Returns whether the set contains `member`."""
        return await self._part.call(Sets.has, self.name, _member(member))

    async def size(self) -> int:
        """Returns the number of members."""
        return await self._part.call(Sets.size, self.name)

    async def contents(self) -> set[Any]:
        """Returns all members."""
        return _members(await self._part.call(Sets.contents, self.name))

    def watch(self) -> Values[set[Any]]:
        """Returns an async iterator that yields the current members, and then the whole set after each change."""
        return Values(_MemberChanges(self._part.watch(Sets.contents, self.name)), _members)


class _MemberChanges(AsyncIterator[list[bytes]]):
    """Skips the results that differ only in order, as when a member was removed and added again."""

    def __init__(self, watch: AsyncIterator[list[bytes]]) -> None:
        self._watch = watch
        self._last: frozenset[bytes] | None = None

    async def __anext__(self) -> list[bytes]:
        while (members := frozenset(await anext(self._watch))) == self._last:
            pass
        self._last = members
        return list(members)


def _members(found: list[bytes]) -> set[Any]:
    return {value_of(data) for data in found}


def _member(member: object) -> bytes:
    if type(member) not in (str, int, bytes):
        raise InvalidArgument(f"a set member must be a string, an integer or bytes, not {member!r}")
    return written("set member", member)


class BlockingSet(BlockingHandle[Set]):
    """A shared set of strings, integers or bytes."""

    def watch(self) -> BlockingWatch[set[Any]]:
        """Returns an iterator that yields the current members, and then the whole set after each change."""
        return BlockingWatch(self._run, lambda one: one.watch())

    # ---- generated from `Set` by tools/generate_blocking.py; do not edit ---------------------------------------------

    def add(self, *members: Member) -> int:
        """Adds members, and returns how many of them are new."""
        return self._run("add()", lambda handle: handle.add(*members))

    def discard(self, *members: Member) -> int:
        """Removes members, and returns how many of them were in the set."""
        return self._run("discard()", lambda handle: handle.discard(*members))

    def has(self, member: Member) -> bool:
        """Returns whether the set contains `member`."""
        return self._run("has()", lambda handle: handle.has(member))

    def size(self) -> int:
        """Returns the number of members."""
        return self._run("size()", lambda handle: handle.size())

    def contents(self) -> set[Any]:
        """Returns all members."""
        return self._run("contents()", lambda handle: handle.contents())
