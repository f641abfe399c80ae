"""The one parser for sizes, which settings and the command line share."""

import re
from decimal import Decimal
from typing import Final

#: A number of bytes, or a string such as `"500MB"` or `"2GiB"`.
Size = int | str

DEFAULT_MAX_PROPOSAL_BYTES: Final = 16 << 20

#: Describes the accepted forms, for error messages.
SIZE_FORMS: Final = "a size such as 500MB or 2GiB"

_SIZE: Final = re.compile(r"([0-9](?:_?[0-9]){0,18}(?:\.[0-9]{1,9})?)\s?(?:([kmgt])(i?))?b?")


def to_bytes(text: str) -> int | None:
    """Converts a number with an optional unit to bytes, or returns None if the text is not a size."""
    if (match := _SIZE.fullmatch(text.strip().lower())) is None:
        return None
    number, prefix, binary = match.groups()
    size = Decimal(number) * (1024 if binary else 1000) ** ("kmgt".index(prefix) + 1 if prefix else 0)
    # A fraction of a byte must not become 0, which disables a limit.
    return int(size) if size == 0 or 1 <= size < 1 << 63 else None
