"""Runs a pass of digests over several stores without a cluster, and compares them as the leader does (S25)."""

from collections.abc import Awaitable, Callable, Sequence
from itertools import zip_longest

from raftify_ffi._model.digests import DigestPart, StateDigest

Digest = Callable[[bytes], Awaitable[StateDigest]]


def _first_difference(answers: Sequence[StateDigest]) -> DigestPart | None:
    lists = [answer.parts for answer in answers if answer.parts is not None]
    for parts in zip_longest(*lists):
        if len({part and part[:2] for part in parts}) > 1:
            present = [part for part in parts if part is not None]
            labels = [{part.label for part in one} for one in lists]
            return next((part for part in present if any(part.label not in one for one in labels)), present[0])
    return None


async def differences(*stores: Digest, between: Callable[[], object] = lambda: None) -> list[str]:
    """Returns the labels in which the stores differ. The first store leads, and `between` runs after each slice."""
    found, cursor = [], b""
    while True:
        answers = [await store(cursor) for store in stores]
        assert found or all(answer.parts is not None for answer in answers), "a store abstained"
        between()
        if part := _first_difference(answers):
            finer = [await store(part.finer) for store in stores]
            assert all(len(answer.parts or ()) <= 8192 for answer in finer)
            found.append((_first_difference(finer) or part).label)
        cursor = answers[0].next
        assert len(cursor) <= 4096
        if not cursor:
            return found
