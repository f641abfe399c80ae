"""The library's query that tells a caller what to do before it erases a class's deleted data (S58, erasure)."""

from typing import Final

import msgspec

ERASURE_QUERY: Final = "erasure"


class ErasurePlan(msgspec.Struct):
    #: The encoded calls that clear the history of the kit's parts.
    calls: list[bytes] = []
    #: The entries of the answering release's `retired=`.
    retired: list[str] = []
    #: The number of jobs that are waiting, delayed or taken.
    unfinished_jobs: int = 0
    dead_letters: int = 0
