"""Passes commands and snapshots to a store that has no node, as a node would."""

import inspect
from collections.abc import AsyncIterator, Iterable, Iterator

from .._model.store import Applied
from .._model.store_interface import Batch, Store


async def apply_command(store: Store, command: bytes, applied: Applied) -> bytes:
    """Applies a command as a batch of its own. Exceptions from the store propagate."""
    apply = store.begin_batch(Batch.of((command, applied)))
    if not callable(apply):
        apply = await apply

    answer = apply(command)
    if inspect.isawaitable(answer):
        answer = await answer
    return b"" if answer is None else bytes(answer)


async def restore_snapshot(store: Store, chunks: Iterable[bytes]) -> None:
    await store.restore_chunks(_Chunks(chunks))


class _Chunks:
    """Snapshot chunks as `restore_chunks` receives them, usable with both `for` and `async for`."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = chunks

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._chunks)

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for chunk in self._chunks:
            yield chunk
