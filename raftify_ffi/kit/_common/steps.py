"""Limits on the stored data that one command gathers, from library format 4 on. They keep it within its declared cost."""

import sys
from typing import Final

from ... import Replicated
from ..._formats import BOUNDED_STEP_FORMAT

#: A step that deletes keys ends with the one at which they reach this length.
_MAX_STEP_CHARS: Final = 1 << 19
#: The memory for such a step: up to four bytes for each character, in the keys and in their encodings.
KEY_STEP_BYTES: Final = 10 * _MAX_STEP_CHARS
#: The size of the stored values in a command's result.
MAX_RESULT_BYTES: Final = 1 << 22
#: The memory for such a result, which is encoded, and decoded again to validate it.
RESULT_STEP_BYTES: Final = 3 * MAX_RESULT_BYTES


def limit_in(part: Replicated, limit: int) -> int:
    """Returns a limit, or no limit if the running command is from an older library format."""
    return limit if part.raft._format >= BOUNDED_STEP_FORMAT else sys.maxsize


def max_step_chars(part: Replicated) -> int:
    return limit_in(part, _MAX_STEP_CHARS)


def max_result_bytes(part: Replicated) -> int:
    return limit_in(part, MAX_RESULT_BYTES)
