"""Pages through an unordered collection, for the queries that list one."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from heapq import nsmallest
from itertools import accumulate
from typing import Annotated, AnyStr, Final

from msgspec import Meta

from .values import count_of

#: Each page takes a pass over the whole collection, so pages are as large as a reply allows.
_MAX_ITEMS: Final = 100_000
_MAX_LENGTH: Final = 1 << 21

PageSize = Annotated[int, Meta(ge=1, le=_MAX_ITEMS)]


def page_size(where: str, limit: object) -> int:
    """Returns `limit` if it is a `PageSize`, and raises `InvalidArgument` otherwise."""
    return count_of(where, "limit", limit, _MAX_ITEMS)


def sorted_page(items: Iterable[AnyStr], start: AnyStr, after: AnyStr | None, limit: int = _MAX_ITEMS) -> list[AnyStr]:
    """Returns the smallest items that begin with `start` and follow `after`. The page after the last one is empty."""
    page = nsmallest(limit, (one for one in items if (after is None or one > after) and one.startswith(start)))
    return page[: max(1, bisect_right(list(accumulate(map(len, page))), _MAX_LENGTH))]
