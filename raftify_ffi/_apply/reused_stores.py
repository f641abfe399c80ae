"""Resets a byte-level store that an earlier node has used, because a node replays its log onto the state that it finds.

The first node takes a snapshot of the object, and each later one restores it. Remembering the applied index instead
would lose data if the application has reset the object itself. An object that cannot be reset is rejected.
"""

import asyncio
import weakref
from collections import deque
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from .._errors import MachineFailed
from .._model.reentrancy import as_store
from .._util.cancel_scope import CancelScope
from . import snapshot_io
from .byte_store import ByteStore
from .replies import text_of
from .snapshotter import is_of_the_store

_MAX_INITIAL_STATE_BYTES: Final = 16 << 20
_SNAPSHOT_TIMEOUT_S: Final = 2.0


@dataclass
class _Use:
    """What nodes have done with an object."""

    #: The object's state before its first node in each directory, if it is known.
    initial: dict[Path, bytes] = field(default_factory=dict)
    #: The directory of the last node that has changed the object. None while it has an initial state.
    changed_in: Path | None = None


#: By the id of the object, which need not be hashable.
_uses: Final[dict[int, _Use]] = {}
#: The latest stores whose objects do not support weak references. They are kept alive, so that their ids stay unique.
_kept: Final[deque[tuple[ByteStore, object]]] = deque(maxlen=16)


async def reset_if_reused(store: ByteStore, directory: Path) -> None:
    """Called before a node applies anything. Raises `MachineFailed` if the log would be replayed onto a used state."""
    use = _use_of(store)
    advice = f"create a new {type(store.original).__name__}() for each node"

    if (state := use.initial.get(directory)) is not None:
        try:
            await store.restore_chunks(_Chunks(state))
        except Exception as error:
            raise MachineFailed(f"cannot reset the reused store: restore raised {text_of(error)}; {advice}") from error
        use.changed_in = None
    elif not _has_snapshot(directory):
        state = await _state_of(store)
        if use.changed_in is not None and state not in use.initial.values():
            raise MachineFailed(
                f"the store object has the state of the earlier node in {use.changed_in}, and cannot be reset, so this "
                f"node's state would not match its log; {advice}"
            )
        if state is not None:
            use.initial[directory] = state
        use.changed_in = None

    store.on_change = partial(setattr, use, "changed_in", directory)


def _use_of(store: ByteStore) -> _Use:
    key = id(store.original)
    if key not in _uses:
        _uses[key] = _Use()
        try:
            weakref.finalize(store.original, _uses.pop, key, None)
        except TypeError:
            _kept.append((store, store.original))
            weakref.finalize(store, _uses.pop, key, None)
    return _uses[key]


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
