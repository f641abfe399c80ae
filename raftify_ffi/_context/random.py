"""`self.raft.random`: random numbers that are identical on every node, in every release and on every Python version.
`random.Random` is unsuitable because its methods return different numbers in different Python versions.
"""

import hashlib
from collections.abc import MutableSequence, Sequence
from typing import Any
from uuid import UUID

from .._formats import NEWEST_FORMAT
from .._old_data.format_1_messages import message_in


class EntryRandom:
    """A deterministic random number generator. It produces 32 bytes at a time, as the SHA-256 of the seed and a
    counter. Existing logs depend on how these bytes are converted to numbers, so that must never change.
    """

    __slots__ = ("_blocks", "_format", "_left", "_seed")

    def __init__(self, seed: bytes, format: int = NEWEST_FORMAT) -> None:
        #: The library format, which only affects the wording of errors.
        self._format = format
        self._seed = seed
        self._blocks = 0
        self._left = b""

    @classmethod
    def of(cls, command: bytes, index: int, time: float, format: int = NEWEST_FORMAT) -> EntryRandom:
        """Returns a generator seeded from a command and its position in the log."""
        place = index.to_bytes(8, "big") + round(time * 1e6).to_bytes(8, "big")
        return cls(hashlib.sha256(place + command).digest(), format)

    def randbytes(self, n: int) -> bytes:
        if n < 0:
            raise ValueError(message_in(self._format, "randbytes(): n must not be negative, but is {n}", n=n))
        if n > len(self._left):
            first = self._blocks
            self._blocks += -(-(n - len(self._left)) // 32)
            blocks = (
                hashlib.sha256(self._seed + number.to_bytes(8, "big")).digest() for number in range(first, self._blocks)
            )
            self._left += b"".join(blocks)
        taken, self._left = self._left[:n], self._left[n:]
        return taken

    def random(self) -> float:
        """Returns a float in the range `0 <= x < 1`."""
        return (int.from_bytes(self.randbytes(8), "big") >> 11) / (1 << 53)

    def randrange(self, start: int, stop: int | None = None) -> int:
        """Returns an integer from `start` (or 0) up to, but not including, `stop`."""
        first, end = (0, start) if stop is None else (start, stop)
        count = end - first
        if count <= 0:
            text = "cannot draw an integer from the empty range({first}, {end})"
            raise ValueError(message_in(self._format, text, first=first, end=end))
        size = (count.bit_length() + 7) // 8
        # Rejection sampling avoids a bias towards low results.
        limit = (1 << (8 * size)) // count * count
        while True:
            drawn = int.from_bytes(self.randbytes(size), "big")
            if drawn < limit:
                return first + drawn % count

    def randint(self, first: int, last: int) -> int:
        """Returns an integer from `first` to `last`, inclusive."""
        return self.randrange(first, last + 1)

    def choice[T](self, options: Sequence[T]) -> T:
        if not options:
            raise IndexError(message_in(self._format, "choice(): the sequence must not be empty"))
        return options[self.randrange(len(options))]

    def shuffle(self, items: MutableSequence[Any]) -> None:
        for last in range(len(items) - 1, 0, -1):
            other = self.randrange(last + 1)
            items[last], items[other] = items[other], items[last]

    def sample[T](self, options: Sequence[T], k: int) -> list[T]:
        """Returns `k` options chosen without replacement, in the order in which they were drawn."""
        if not 0 <= k <= len(options):
            text = "sample(): k must be from 0 to {size}, the number of options, but is {k}"
            raise ValueError(message_in(self._format, text, k=k, size=len(options)))
        left = list(options)
        return [left.pop(self.randrange(len(left))) for _ in range(k)]

    def uuid4(self) -> UUID:
        return UUID(bytes=self.randbytes(16), version=4)
