"""Finds where `changes()` may have been reset while a leader of release 0.2.0 ran a write.

That release ran `EXPLAIN` after the second run of each statement on a connection, and did not log a user's `EXPLAIN` in
a transaction. Both set `changes()` to 0. The entry does not say where, but its checksum confirms the right guess.
"""

from collections import Counter
from collections.abc import Iterator
from itertools import chain, combinations, groupby, islice
from typing import Final

from ..format import Entry

#: The number of a call in its entry, and the position of a statement in that call.
Position = tuple[int, int]

_MAX_GUESSES: Final = 256


def guesses(entry: Entry, schema_reads_changes: bool) -> Iterator[frozenset[Position]]:
    """Yields sets of the statements before which `changes()` may have been reset, the likeliest first."""
    if entry.keeps_counters:
        return
    readers: dict[Position, int] = {}
    seen: Counter[tuple[str, str]] = Counter()
    previous = ""
    for number, call in enumerate(entry.calls):
        for text, same in groupby(enumerate(call.statements()), lambda item: item[1][0]):
            if schema_reads_changes or "changes" in text.lower():
                seen[previous, text] += 1
                readers[number, next(same)[0]] = seen[previous, text]
            previous = text
    # The second run on the leader was a statement's first or second in this entry.
    first, second = ([position for position, run in readers.items() if run == wanted] for wanted in (1, 2))
    early = first + second
    subsets = chain.from_iterable(combinations(early, size) for size in range(1, len(early)))
    ordered = chain((first, second, readers, early), subsets, zip(readers))
    yield from dict.fromkeys(frozenset(one) for one in islice(ordered, _MAX_GUESSES) if one)
