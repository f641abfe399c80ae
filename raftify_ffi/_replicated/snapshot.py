"""The serialized state: a sequence of rows, each a MessagePack `bin 32` value. The head comes first, then the fields
(large ones in pieces), and finally a nil.

Immutable values are copied by reference and encoded while commands continue. Values that a command could mutate inside
the copy are encoded before commands resume. No step blocks the event loop for more than a few milliseconds. Every piece
is verified by decoding it again.
"""

from __future__ import annotations

import gc
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Any, Final

import msgspec
from msgspec import msgpack

from .._errors import FormatTooNew, WrongDirectory
from .class_checks import Enums, enums_of, renumbered
from .context import Moment
from .formats import NEWEST_FORMAT
from .layout import Field
from .read_back import ReadBack
from .replicated import Interface, in_format, versions_of
from .snapshot_chunks import ROW, Leaf, Pace, cut, leaves, pieces, pieces_of_parts, row, value_of, written
from .snapshot_loader import Filling
from .versions import Versions

_MAGIC: Final = "raftify"
#: The keys that the head of a state always has.
_REQUIRED_HEAD_KEYS: Final = frozenset(("class", "version", "fields", "commands", "index", "time"))
#: The number of references copied in one step, which takes about a millisecond.
_REFERENCES_PER_STEP: Final = 20_000
#: The equivalent for values that are spread over many parts.
_LEAVES_PER_STEP: Final = 4_000

#: The last value of each state.
_END_MARKER: Final = row(msgpack.encode(None))


def head(interface: Interface, index: int, now: float, versions: Versions) -> bytes:
    place = {"index": index, "time": round(now * 1e6)}
    facts = {**interface.described(), **place, **versions.head()}
    if enums := enums_of(interface):
        facts["enums"] = enums
    return row(msgpack.encode([_MAGIC, interface.format, facts]))


def head_of(state: bytes) -> dict[str, Any]:
    """Parses the head of a serialized state, and adds its library format under `format`. Raises `ValueError` if the
    bytes are not a state, and `FormatTooNew` for a state from a later release.
    """
    read = msgpack.decode(state[5 : 5 + int.from_bytes(state[1:5], "big")])
    if not (isinstance(read, list) and len(read) >= 2 and read[0] == _MAGIC and isinstance(read[1], int)):
        raise ValueError("the data does not start with a state header")
    if read[1] > NEWEST_FORMAT:
        raise FormatTooNew(
            f"the state was written by a newer release of raftify_ffi (format {read[1]}; this release supports up to "
            f"{NEWEST_FORMAT}); upgrade raftify_ffi"
        )
    if len(read) != 3 or not isinstance(read[2], dict) or not read[2].keys() >= _REQUIRED_HEAD_KEYS:
        raise ValueError("the state header is incomplete")
    return {**read[2], "format": max(read[1], 1)}


def whole(interface: Interface, state: Any, changes: dict[str, str] | None = None) -> bytes:
    """Serializes an initial state in a single step. It uses library format 1, which every member can read. Values that
    would lose data are described in `changes`.
    """
    interface = interface.in_format(1)
    read_back = ReadBack(interface, "initial", {} if changes is None else changes)
    versions = Versions.first(in_format(versions_of(interface.cls), 1))
    fields = (_now(read_back, field, state) for field in interface.fields.values())
    return head(interface, 0, 0.0, versions) + b"".join(chain.from_iterable(fields)) + _END_MARKER


def _now(read_back: ReadBack, field: Field, state: Any) -> Iterator[bytes]:
    """Yields the pieces of a field. The state must not change meanwhile."""
    if field.depth:
        return pieces_of_parts(read_back, field, leaves(read_back.interface, field, state))
    return written(read_back, field, value_of(read_back.interface, field, state))


Rest = Callable[[], Awaitable[None]]


async def captured(
    read_back: ReadBack, state: Any, index: int, now: float, versions: Versions, rest: Rest
) -> AsyncIterator[bytes]:
    """Captures the state. Commands may resume once this returns; the iterator does the remaining work. `rest` yields to
    the event loop.
    """
    interface = read_back.interface
    first = head(interface, index, now, versions)
    fields: list[Iterable[bytes]] = []
    for field in interface.fields.values():
        if field.depth:
            if field.fixed_parts or field.own.fixed:
                copied = await _copied_leaves(interface, field, state, rest)
                fields.append(pieces_of_parts(read_back, field, copied))
                continue
        else:
            value = value_of(interface, field, state)
            if field.fixed_parts and type(value) is field.kind.container:
                fields.append(pieces(read_back, field, type(value), await _copied(value, rest)))
                continue
            if field.kind.fixed:
                fields.append(written(read_back, field, value))
                continue
        encoded = []
        for piece in _now(read_back, field, state):
            encoded.append(piece)
            await rest()
        fields.append(encoded)
    return _all(first, fields, rest)


async def _copied(value: Any, rest: Rest) -> Iterator[Any]:
    """Returns an iterator over a shallow copy of the container. Keys and values are copied separately, to avoid
    allocating a pair for each of a million keys.
    """
    keys: deque[tuple[Any, ...]] = deque()
    values: deque[tuple[Any, ...]] = deque()
    mine = iter(value)
    theirs = iter(value.values()) if type(value) is dict else iter(())
    while part := tuple(islice(mine, _REFERENCES_PER_STEP)):
        keys.append(part)
        values.append(tuple(islice(theirs, _REFERENCES_PER_STEP)))
        if gc.isenabled():
            # The garbage collector scans a new tuple once, and never again if it holds only numbers and strings.
            # Without this call, it would scan all the tuples in one long pause.
            gc.collect(0)
        await rest()
    items = chain.from_iterable(_let_go(keys))
    return zip(items, chain.from_iterable(_let_go(values))) if type(value) is dict else items


async def _copied_leaves(interface: Interface, field: Field, state: Any, rest: Rest) -> Iterator[Leaf]:
    """Returns an iterator over a copy of a field's values in all parts."""
    copies: deque[tuple[Leaf, ...]] = deque()
    step, size, most = list[Leaf](), 0, Pace(_LEAVES_PER_STEP, _LEAVES_PER_STEP)
    container = field.own.container
    for leaf in leaves(interface, field, state):
        for part, items in cut(field, leaf, most) if type(leaf[1]) is container else ((leaf[1], 1),):
            step.append((leaf[0], part))
            size += items
            if size >= _LEAVES_PER_STEP:
                copies.append(tuple(step))
                step, size = [], 0
                if gc.isenabled():
                    gc.collect(0)  # as in `_copied`
                await rest()
    copies.append(tuple(step))
    return chain.from_iterable(_let_go(copies))


def _let_go(parts: deque[tuple[Any, ...]]) -> Iterator[tuple[Any, ...]]:
    """Yields the tuples and frees each one after use. Freeing them all at the end would block the event loop."""
    while parts:
        yield parts.popleft()


async def _all(first: bytes, fields: Iterable[Iterable[bytes]], rest: Rest) -> AsyncIterator[bytes]:
    yield first
    for field in fields:
        for piece in field:
            yield piece
            await rest()
    yield _END_MARKER


class Reading:
    """Parses a state from chunks of any size. Once it is complete, `into` installs it.

    `interfaces` holds the versions that this node's class covers. The state's head selects one of them; a later version
    raises `FormatTooNew`. `moment` is the context for newly created parts.
    """

    def __init__(self, interfaces: dict[int, Interface], moment: Moment) -> None:
        self._interfaces = interfaces
        #: The interface of the state's version, or the newest one until the head has been read.
        self.interface = interfaces[max(interfaces)]
        self._data = bytearray()
        self.head: dict[str, Any] | None = None
        self._ended = False
        self._moment = moment
        self._filling = Filling(moment, self.interface)

    def take(self, chunk: bytes) -> Iterator[None]:
        """Parses all complete rows, and yields after each one."""
        self._data += chunk
        at = 0
        while len(self._data) - at >= 5:
            end = at + 5 + int.from_bytes(self._data[at + 1 : at + 5], "big")
            if self._data[at : at + 1] != ROW or end > len(self._data):
                break
            self._row(bytes(self._data[at:end]))
            at = end
            yield
        if self.head is None and self._data and not self._data.startswith(ROW):
            raise self._foreign()
        del self._data[:at]

    def _foreign(self) -> WrongDirectory:
        return WrongDirectory(
            "the stored state was not written by a Replicated class, but this node's store is "
            f"{self.interface.cls.__name__}; use a separate directory, or run the store that wrote the state"
        )

    def _row(self, row: bytes) -> None:
        if self.head is None:
            self.head = self._checked_head(row)
            self._filling = Filling(self._moment, self.interface)
            return
        if self._ended:
            raise ValueError("unexpected data after the end of the state")
        if row == _END_MARKER:
            self._ended = True
            return
        name, raw = msgpack.decode(row[5:], type=tuple[str, msgspec.Raw])
        field = self.interface.fields.get(name)
        if field is None:
            raise ValueError(f"the state contains the field {name}, which its header does not list")
        # The initial state is a log entry, so it must decode the same way in every release.
        decode = field.codec.restore if self.head["index"] else field.codec.read
        self._filling.put(field, decode(raw))

    def _checked_head(self, row: bytes) -> dict[str, Any]:
        try:
            theirs = head_of(row)
        except (ValueError, msgspec.MsgspecError):
            raise self._foreign() from None
        name, version = theirs["class"], theirs["version"]
        kind = self.interface.cls.__name__
        if name == self.interface.name and isinstance(version, int):
            if version > max(self._interfaces):
                raise FormatTooNew(
                    f"the state has version {version} of {name}, but this application only supports up to version "
                    f"{max(self._interfaces)}; deploy the newer application on this node"
                )
            if version < min(self._interfaces):
                raise WrongDirectory(
                    f"the cluster's state has version {version} of {name}, but the oldest version that this {kind} "
                    f"supports is {min(self._interfaces)}; keep the class for version {version} and pass it as "
                    "`before=`, until `raftify_cli version show` reports that it can be removed"
                )
            self.interface = self._interfaces[version]
        self.interface = self.interface.in_format(theirs["format"])
        mine = self.interface.described()
        if found := _difference(mine, theirs):
            cure = _cure(kind, mine, theirs, self.interface.version + 1)
            raise WrongDirectory(
                f"the cluster's state does not match this {kind}: {found}; run the application that wrote the "
                f"state{cure}"
            )
        recorded = msgspec.convert(theirs.get("enums", {}), type=Enums)
        if change := next(renumbered(recorded, enums_of(self.interface)), ""):
            raise WrongDirectory(
                f"the cluster's state does not match this {kind}: {change}, so stored values would change their "
                "meaning; give each member its original value explicitly, because auto() depends on the order of the "
                "members"
            )
        return theirs

    @property
    def is_empty(self) -> bool:
        """Whether no data was received, which means that the snapshot predates the initial state."""
        return self.head is None and not self._data

    def into(self, state: Any) -> None:
        """Sets all fields of the state in one step. Raises `ValueError` if the state is incomplete."""
        if self._data or not self._ended or not self._filling.is_whole(self.interface):
            raise ValueError(f"the state of {self.interface.name} is incomplete")
        state.__dict__.update(self._filling.attributes)


def _difference(mine: dict[str, Any], theirs: dict[str, Any]) -> str:
    for what in ("class", "version"):
        if mine[what] != theirs.get(what):
            return f"the {what} is {theirs.get(what)!r} in the cluster, but {mine[what]!r} here"
    for what, one in (("fields", "field"), ("commands", "command")):
        for name in sorted({*mine[what], *theirs.get(what, {})}):
            here, there = mine[what].get(name), theirs.get(what, {}).get(name)
            if there is None:
                return f"the {one} {name} is {here} here, but does not exist in the cluster"
            if here is None:
                return f"the {one} {name} is {there} in the cluster, but does not exist here"
            if here != there:
                return f"the {one} {name} is {there} in the cluster, but {here} here"
    return ""


def _cure(kind: str, mine: dict[str, Any], theirs: dict[str, Any], version: int) -> str:
    """Returns advice on how to declare the change, in case it was intentional."""
    if mine["class"] != theirs["class"]:
        return f". If you renamed the class, keep its name in the log: `class {kind}(Replicated, name={theirs['class']!r})`"
    before = theirs.get("commands", {})
    added = sorted(mine["commands"].keys() - before.keys())
    if mine["fields"] == theirs.get("fields") and before.items() <= mine["commands"].items():
        return f". To add commands, write `class {kind}(Replicated, version={version})`, and `@command(since={version})` above {', '.join(added)}"
    return (
        ". To change fields or commands, keep the old class, and declare the new one as "
        f"`class {kind}(Replicated, version={version}, before=…)`"
    )
