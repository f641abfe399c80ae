"""The shallow copies that commands wait for during a snapshot or a digest."""

import gc

import pytest

from raftify_ffi._machine.digest.state_walk import _KEYS_PER_COPY, _copied
from raftify_ffi._util.collector import untracked_chunks


@pytest.mark.parametrize("chunk_length", [1, 4])
@pytest.mark.parametrize("length", [0, 1, 3, 4, 5, 12, 13])
def test_chunks_hold_every_item_in_order_and_are_not_scanned(length: int, chunk_length: int) -> None:
    items = [[number] for number in range(length)]
    expected = [items[at : at + chunk_length] for at in range(0, length, chunk_length)]
    chunks = list(untracked_chunks(items, length, chunk_length))
    assert list(map(list, chunks)) == expected
    assert not any(map(gc.is_tracked, chunks))
    # `zip` reuses a chunk that the caller has released.
    assert list(map(list, untracked_chunks(items, length, chunk_length))) == expected
    assert not any(map(gc.is_tracked, untracked_chunks(items, length, chunk_length)))


def test_a_digest_copies_keys_in_steps_without_running_the_garbage_collector() -> None:
    keys = dict.fromkeys(range(2 * _KEYS_PER_COPY + 1))
    steps, collections = _copied(keys, len(keys)), []
    gc.collect(0)
    gc.callbacks.append(lambda _, info: collections.append(info))
    try:
        next(steps)
        next(steps)
    finally:
        gc.callbacks.pop()
    assert not collections
    with pytest.raises(StopIteration) as finished:
        next(steps)
    keys.clear()
    assert list(finished.value.value) == list(range(2 * _KEYS_PER_COPY + 1))
