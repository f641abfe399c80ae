"""The limits of a page, for the queries that list a collection."""

import sys
from collections.abc import Iterable
from itertools import islice
from typing import Annotated, Final

from msgspec import Meta

from ..._classes.definition.costs import reserve_result
from ..._errors import InvalidArgument
from .values import count_of

MAX_PAGE_ITEMS: Final = 100_000
_MAX_LENGTH: Final = 1 << 21
#: A page that has reached this length or number of items reserves the memory for a full one.
_SHORT_PAGE_LENGTH: Final = 1 << 16
_SHORT_PAGE_ITEMS: Final = 2000

PageSize = Annotated[int, Meta(ge=1, le=MAX_PAGE_ITEMS)]


def page_size(where: str, limit: object) -> int:
    """Returns `limit` if it is a `PageSize`, and raises `InvalidArgument` otherwise."""
    return count_of(where, "limit", limit, MAX_PAGE_ITEMS)


def wanted(limit: int | None) -> int:
    """Returns the number of items that a caller asks for."""
    if limit is not None and (isinstance(limit, bool) or not isinstance(limit, int) or limit < 1):
        raise InvalidArgument(f"limit={limit!r}: the limit must be an integer of at least 1, or None for no limit")
    return limit or sys.maxsize


def page_of[K: (str, bytes), V](items: Iterable[tuple[K, V]], limit: int) -> dict[K, V]:
    """Returns the first items, up to a total length of their keys. Only the page after the last one is empty."""
    page, length, is_short = dict[K, V](), 0, True
    for key, value in islice(items, limit):
        if (length := length + len(key)) > _MAX_LENGTH and page:
            break
        page[key] = value
        if is_short and (length > _SHORT_PAGE_LENGTH or len(page) > _SHORT_PAGE_ITEMS):
            is_short = False
            reserve_result("a page of names", limit, max(length, 2 * _MAX_LENGTH))
    return page


def names_of_page(names: Iterable[str], limit: int) -> list[str]:
    return list(page_of(((name, None) for name in names), limit))
