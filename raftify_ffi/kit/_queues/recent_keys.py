"""`RecentKeys`: the idempotency keys of the latest puts."""

from hashlib import blake2b
from typing import ClassVar, Final

from ... import Replicated
from .._common.rows import pair

#: How many keys are remembered at least. At most twice as many are stored.
KEYS_PER_GENERATION: Final = 25_000
#: The memory of one key, with its job number and its slot.
_KEY_BYTES: Final = 130


class RecentKeys(Replicated):
    """Job numbers by a hash of the queue and the key. They are forgotten a generation at a time."""

    #: The keys do not count towards the quota. They are bounded, and deleting jobs does not remove them.
    _UNMEASURED: ClassVar[tuple[str, ...]] = ("newer", "older")

    newer: dict[bytes, int]
    older: dict[bytes, int]

    def __init__(self) -> None:
        self.newer, self.older = {}, {}

    def __raftify_history_bytes__(self) -> int:
        return (len(self.newer) + len(self.older)) * _KEY_BYTES

    def claim(self, queue: str, key: str, number: int) -> int:
        """Returns the number of the job that was put with this key. If there is none, the key gets `number`."""
        digest = _digest(queue, key)
        if (earlier := self.newer.get(digest) or self.older.get(digest)) is not None:
            return earlier
        if len(self.newer) >= KEYS_PER_GENERATION:
            self.newer, self.older = {}, self.newer
        self.newer[digest] = number
        return number

    def has(self, queue: str, key: str | None) -> bool:
        return key is not None and ((digest := _digest(queue, key)) in self.newer or digest in self.older)


def _digest(queue: str, key: str) -> bytes:
    return blake2b(pair(queue, key).encode(), digest_size=16).digest()
