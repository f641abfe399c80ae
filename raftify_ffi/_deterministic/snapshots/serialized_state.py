"""The serialized state of a deterministic class: the head, then the fields (large ones in pieces), and finally a nil.

Commands wait while the fields are captured, and continue while they are encoded and verified (`_classes/snapshot/chunks.py`).
No step blocks the event loop for more than a few milliseconds.
"""

import asyncio
import time
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterator, Sequence
from typing import Any, Final

import msgspec
from msgspec import msgpack

from ..._classes.definition.alarm_handlers import interfaces_for_state
from ..._classes.definition.datastore_hints import Benefit, with_hint
from ..._classes.definition.hashes import read_description, written_description
from ..._classes.definition.interface import Interface, in_format
from ..._classes.definition.replicated import versions_of
from ..._classes.snapshot.chunks import Job, capture, chunks_of
from ..._classes.snapshot.framing import DATASTORE_KEY, MAGIC, ROW, Pacer, foreign_state_error, head_of, row
from ..._classes.snapshot.read_back import ReadBack
from ..._classes.versions.class_checks import Enums, enums_of, renumbered
from ..._classes.versions.differences import Change, Schema, keeps_fields, listed, schema_changes, schema_of
from ..._classes.versions.history import Versions
from ..._context.index_gaps import IndexGap
from ..._context.moment import Moment
from ..._errors import FormatTooNew, WrongDirectory
from ..._util.allocator import check_headroom
from ..._util.collector import without_collections
from .loader import Filling

#: After a pause, the commands that have waited get this long before the encoding competes with them.
_HEAD_START_S: Final = 0.01

#: The last value of each state.
_END_MARKER: Final = row(msgpack.encode(None))
#: Returns the name of a field, and a piece of its value.
_read_row: Final = msgpack.Decoder(tuple[str, msgspec.Raw]).decode


def head(interface: Interface, index: int, now: float, versions: Versions, gaps: Sequence[IndexGap] = ()) -> bytes:
    facts = {**written_description(interface), "index": index, "time": round(now * 1e6), **versions.head()}
    if enums := enums_of(interface):
        facts["enums"] = enums
    if gaps:
        facts["index_gaps"] = gaps
    return row(msgpack.encode([MAGIC, interface.format, facts]))


def whole(interface: Interface, state: Any, changes: dict[str, str] | None = None) -> bytes:
    """Serializes an initial state in a single step. It uses library format 1, which every member can read. Values that
    would lose data are described in `changes`.
    """
    interface = interface.in_format(1)
    read_back = ReadBack(interface, "initial", {} if changes is None else changes)
    versions = Versions.first(in_format(versions_of(interface.cls), 1))
    jobs = (job for field in interface.fields.values() for job in capture(read_back, field, state))
    return head(interface, 0, 0.0, versions) + b"".join(chunks_of(jobs)) + _END_MARKER


async def snapshot_of(
    interface: Interface,
    state: Any,
    moment: Moment,
    versions: Versions,
    warn: Callable[[str, str], None],
    active_format: int = 1,
) -> AsyncIterator[bytes]:
    """Like `captured`. Unless the version is strict, a field that a restore would change is passed to `warn` with a
    message, and does not fail the snapshot.
    """
    changes: dict[str, str] = {}
    read_back = ReadBack(interface, "strict" if versions.strict else "lenient", changes, active_format=active_format)
    chunks = await captured(read_back, state, moment.index, moment.now, versions, moment._index_gaps)

    async def with_warnings() -> AsyncIterator[bytes]:
        async for chunk in chunks:
            yield chunk
        for field, change in changes.items():
            warn(field, f"{change}. A restart changes this value, so nodes can diverge; correct it with a command")

    return chunks if versions.strict else with_warnings()


async def captured(
    read_back: ReadBack, state: Any, index: int, now: float, versions: Versions, gaps: Sequence[IndexGap] = ()
) -> AsyncIterator[bytes]:
    """Captures the state. Commands may resume once this returns; the iterator does the remaining work."""
    interface, pacer = read_back.interface, Pacer()
    started = time.monotonic()
    jobs: deque[Job] = deque([(head(interface, index, now, versions, gaps),)])
    for field in interface.fields.values():
        for job in without_collections(capture(read_back, field, state)):
            jobs.append(job)
            await pacer.rest()
    jobs.append((_END_MARKER,))
    return _encoded(jobs, pacer, time.monotonic() - started)


async def _encoded(jobs: deque[Job], pacer: Pacer, paused_s: float) -> AsyncIterator[bytes]:
    """Runs the jobs. Each one is freed in a step of its own, even if the snapshot fails."""
    if paused_s > _HEAD_START_S:
        await asyncio.sleep(_HEAD_START_S)
    try:
        for chunk in without_collections(chunks_of(jobs.popleft() for _ in range(len(jobs)))):
            if chunk:
                yield chunk
            await pacer.rest()
    except Exception:
        while jobs:
            jobs.pop()
            await pacer.rest()
        raise


class Reading:
    """Parses a state from chunks of any size. Once it is complete, `into` installs it.

    `interfaces` holds the versions that this node's class covers. The state's head selects one of them; a later version
    raises `FormatTooNew`. `moment` is the context for newly created parts.
    """

    def __init__(self, interfaces: dict[int, Interface], moment: Moment) -> None:
        self._interfaces = interfaces
        #: The interface of the state's version, or the newest one until the head has been read.
        self.interface = interfaces[max(interfaces)]
        #: The number of bytes received.
        self.size = 0
        self._data = bytearray()
        self.head: dict[str, Any] | None = None
        self._ended = False
        self._moment = moment
        self._filling = Filling(moment, self.interface)

    def take(self, chunk: bytes) -> Iterator[None]:
        """Parses all complete rows, and yields after each one."""
        self.size += len(chunk)
        self._data += chunk
        while len(self._data) >= 5:
            end = 5 + int.from_bytes(self._data[1:5], "big")
            if not self._data.startswith(ROW) or end > len(self._data):
                break
            self._row(self._pop(end))
            yield
            if self._ended and self._filling.is_whole(self.interface):
                yield from self._filling.finish(self.interface)
        if self.head is None and self._data and not self._data.startswith(ROW):
            raise foreign_state_error(self.interface.cls)

    async def take_all(self, chunks: AsyncIterable[bytes]) -> None:
        """Parses a whole snapshot in short steps. Raises `MemoryError` shortly before the process runs out."""
        pacer = Pacer()
        async for chunk in chunks:
            for _ in without_collections(self.take(chunk)):
                check_headroom()
                await pacer.rest()

    def _pop(self, size: int) -> bytes:
        """Removes a row from the buffer, and returns its contents. A long row is copied only once."""
        with memoryview(self._data) as view:
            data = bytes(view[5:size])
        del self._data[:size]
        return data

    def _row(self, contents: bytes) -> None:
        if self.head is None:
            self.head = self._checked_head(row(contents))
            self._filling = Filling(self._moment, self.interface)
            return
        if self._ended:
            raise ValueError("unexpected data after the end of the state")
        if contents == _END_MARKER[5:]:
            self._ended = True
            return
        name, raw = _read_row(contents)
        field = self.interface.fields.get(name)
        if field is None:
            raise ValueError(f"the state contains the field {name}, which its header does not list")
        # The initial state is a log entry, so it must decode the same way in every release.
        decode = field.codec.restore if self.head["index"] else field.codec.read
        self._filling.put(field, decode(raw))

    def _checked_head(self, row: bytes) -> dict[str, Any]:
        try:
            theirs = head_of(row)
        except ValueError, msgspec.MsgspecError:
            raise foreign_state_error(self.interface.cls) from None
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
                    f"supports is {min(self._interfaces)}; keep the class for version "
                    f"{version} as `before=`, or the markers of the later versions, "
                    "until `raftify_cli version show` reports that they can be removed. An older "
                    "backup needs a release that still has them"
                )
            self.interface = interfaces_for_state(self._interfaces, theirs)[version]
        if theirs.get(DATASTORE_KEY):
            raise WrongDirectory(
                f"version {version} of {name} is a datastore in this cluster, but {self.interface.cls.__name__} is not; "
                "derive it from Datastore, or use another log_dir"
            )
        self.interface = self.interface.in_format(theirs["format"])
        mine, theirs = self.interface.described(), read_description(theirs, self.interface)
        recorded = msgspec.convert(theirs.get("enums", {}), type=Enums)
        differs = any(mine.get(key) != theirs.get(key) for key in (*mine, "atomic"))
        if differs or any(renumbered(recorded, enums_of(self.interface))):
            raise self._mismatch(theirs)
        return theirs

    def _mismatch(self, head: dict[str, Any]) -> WrongDirectory:
        kind = self.interface.cls.__name__
        version = self.interface.version + 1
        try:
            old, new = msgspec.convert(head, type=Schema), schema_of(self.interface)
            changes, needs_migration = schema_changes(old, new, version), not keeps_fields(old, new)
        except ValueError, RecursionError, msgspec.MsgspecError:
            changes, needs_migration = [Change("its header is invalid")], True

        text = (
            f"the cluster's state does not match this {kind}: {listed(changes)}. Run the application that wrote the state, "
            f"or declare the changes in `class {kind}(…, version={version})`, start every node, and call "
            f"`raft.set_version({version})`"
        )
        newest = self._interfaces[max(self._interfaces)]
        return WrongDirectory(text if needs_migration else with_hint(text, Benefit.EDITS, newest))

    @property
    def is_empty(self) -> bool:
        """Whether no data was received, which means that the snapshot predates the initial state."""
        return self.head is None and not self._data

    def into(self, state: Any) -> None:
        """Sets all fields of the state in one step. Raises `ValueError` if the state is incomplete."""
        if self._data or not self._ended or not self._filling.is_whole(self.interface):
            raise ValueError(f"the state of {self.interface.name} is incomplete")
        state.__dict__.update(self._filling.attributes)
