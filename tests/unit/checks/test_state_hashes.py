"""The file with the hashes of a node's state (S47, checked replay)."""

import random

import pytest

from raftify_ffi._checks.releases.state_hashes import HashedSlice, ReleaseIds, StateHashes


def hashed(index: int, *, is_first: bool = True, is_last: bool = True) -> HashedSlice:
    parts = [("Shop.orders\n" * 20, bytes(12))]
    return HashedSlice(ReleaseIds("a", "b", "c"), 2, index, index, b"" if is_first else b"h", parts, is_last)


def passes_of(slices: list[HashedSlice]) -> list[list[HashedSlice]]:
    """The model: the last complete pass, and the last pass if it is incomplete."""
    passes: list[list[HashedSlice]] = []
    for one in slices:
        if not one.cursor:
            passes.append([])
        passes[-1].append(one)
    complete = [one for one in passes if one[-1].is_last]
    return complete[-1:] + [one for one in passes[-1:] if not one[-1].is_last]


@pytest.mark.parametrize("seed", range(3))
def test_the_file_holds_the_latest_passes_despite_torn_writes_and_crashes(seed: int) -> None:
    draws = random.Random(seed)
    hashes, file = StateHashes(), b""
    added: list[HashedSlice] = []
    is_in_pass = False

    for index in range(200):
        added.append(hashed(index, is_first=not is_in_pass or draws.random() < 0.1, is_last=draws.random() < 0.3))
        hashes.add(added[-1])
        is_in_pass = not added[-1].is_last
        if draws.random() < 0.3:
            continue  # the previous write has not finished

        update = hashes.take_update()
        if draws.random() < 0.8:
            file = update.data if update.replaces_file else file + update.data
            assert StateHashes(file).passes() == passes_of(added)
            continue

        if not update.replaces_file:
            file += update.data[: draws.randrange(len(update.data))]
        hashes.rewrite_file()
        if draws.random() < 0.5:
            hashes, is_in_pass = StateHashes(file), False
            assert any(hashes.passes() == passes_of(added[:end]) for end in range(len(added) + 1))
            added = [one for slices in hashes.passes() for one in slices]


@pytest.mark.parametrize("is_last", [True, False])
def test_the_file_does_not_grow_with_the_number_of_passes(is_last: bool) -> None:
    hashes, size = StateHashes(), 0
    for index in range(1000):
        hashes.add(hashed(index, is_last=is_last))
        update = hashes.take_update()
        size = len(update.data) + (0 if update.replaces_file else size)
        assert size < 66 << 10


def test_a_damaged_line_is_never_read_as_other_hashes() -> None:
    hashes = StateHashes()
    hashes.add(hashed(7))
    data = hashes.take_update().data
    for offset in range(len(data)):
        damaged = bytearray(data)
        damaged[offset] ^= 1
        assert StateHashes(bytes(damaged)).passes() == []
