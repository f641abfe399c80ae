"""Resets a byte-level store that an earlier node has used, because a node replays its log onto the state that it finds.

The first node takes a snapshot of the object, and each later one restores it. Remembering the applied index instead
would lose data if the application has reset the object itself.
"""

from __future__ import annotations

import asyncio
import weakref
from collections import deque
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from .._errors import MachineFailed
from .._ffi.logs import NodeLog
from .._model.reentrancy import as_store
from .._util.cancel_scope import CancelScope
from .._util.latch import Latch
from . import snapshot_io
from .byte_store import ByteStore
from .replies import text_of
from .snapshotter import is_of_the_store

_MAX_INITIAL_STATE_BYTES: Final = 16 << 20
_SNAPSHOT_TIMEOUT_S: Final = 2.0


class _Use(NamedTuple):
    """The latest node of an object."""

    directory: Path
    #: Weak, because the error that has stopped a node may refer to its store.
    ended: weakref.ref[Latch[Any]]
    #: The object's state before its first node in each directory, if it is known.
    initial: dict[Path, bytes | None]


#: By the id of the object, which need not be hashable.
_uses: Final[dict[int, _Use]] = {}
#: The latest stores whose objects do not support weak references. They are kept alive, so that their ids stay unique.
_kept: Final[deque[tuple[ByteStore, object]]] = deque(maxlen=16)


async def reset_if_reused(store: ByteStore, directory: Path, ended: Latch[Any], log: NodeLog) -> None:
    """Called before a node applies anything. `ended` is set once that node has stopped."""
    key, kind = id(store.original), type(store.original).__name__
    earlier, advice = _uses.get(key), f"create a new {kind}() for each node"
    if earlier is not None and (other := earlier.ended()) is not None and not other.is_set():
        text = "its store object is shared with the running node in %s, so commands are applied twice; %s"
        return log.warning(text, earlier.directory, advice)
    _uses[key] = use = _Use(directory, weakref.ref(ended), earlier.initial if earlier else {})
    if earlier is None:
        try:
            weakref.finalize(store.original, _uses.pop, key, None)
        except TypeError:
            _kept.append((store, store.original))
            weakref.finalize(store, _uses.pop, key, None)
    if directory not in use.initial:
        state = None if _has_snapshot(directory) else await _state_of(store)
        if earlier is not None and (state is None or state != use.initial.get(earlier.directory)):
            text = "its store object was used by the node in %s, and may have state that the other members lack; %s"
            log.warning(text, earlier.directory, advice)
        use.initial[directory] = state
    elif (state := use.initial[directory]) is not None:
        try:
            await store.restore_chunks(_Chunks(state))
        except Exception as error:
            raise MachineFailed(f"cannot reset the reused store: restore raised {text_of(error)}; {advice}") from error
    elif not _has_snapshot(directory):
        log.warning("its store object was used before and cannot be reset, so commands are applied twice; %s", advice)


def _has_snapshot(directory: Path) -> bool:
    """Returns whether the node replaces the state anyway when it starts."""
    with suppress(OSError):  # the engine reports it
        return any(directory.glob("snapshots/*.snapshot"))
    return False


async def _state_of(store: ByteStore) -> bytes | None:
    """Returns None if the snapshot is too large, is too slow or fails. None of that may keep the node from starting."""
    scope = CancelScope()
    timer = asyncio.get_running_loop().call_later(_SNAPSHOT_TIMEOUT_S, scope.cancel, "the node is starting")
    try:
        return await snapshot_io.joined(snapshot_io.captured(await as_store(store.snapshot)), _MAX_INITIAL_STATE_BYTES)
    except BaseException as error:
        if scope.ends(type(error)) or isinstance(error, Exception) or is_of_the_store(error):
            return None
        raise
    finally:
        timer.cancel()


class _Chunks(Iterator[bytes]):
    """A snapshot in memory, with the interface of `snapshot_io.Reader`."""

    def __init__(self, data: bytes) -> None:
        self._chunks = (data[at : at + snapshot_io.CHUNK_BYTES] for at in range(0, len(data), snapshot_io.CHUNK_BYTES))

    def __next__(self) -> bytes:
        return next(self._chunks)

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for chunk in self:
            yield chunk
