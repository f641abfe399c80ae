"""Builds a listing of any length from the bounded pages that one query returns."""

from __future__ import annotations

import sys
from collections.abc import Sized
from typing import Any, TypeVar

from ..._errors import InvalidArgument
from ..._replicated.methods import Query
from .._common.namespace import Namespace
from .._common.part import PartProxy
from .._common.values import text_of
from .messages import QueueStats
from .timers import MAX_PAGE_ITEMS, Pending

N = TypeVar("N", QueueStats, Pending)


def wanted(limit: int | None) -> int:
    """Returns the number of items that a caller asks for."""
    if limit is not None and (isinstance(limit, bool) or not isinstance(limit, int) or limit < 1):
        raise InvalidArgument(f"limit={limit!r}: the limit must be an integer of at least 1, or None for no limit")
    return limit or sys.maxsize


def page_size(most: int, found: Sized) -> int:
    return min(most - len(found), MAX_PAGE_ITEMS)


async def by_name(
    part: PartProxy,
    query: Query[Any, [str | None, int, str], list[N]],
    namespace: Namespace,
    prefix: str = "",
    after: str | None = None,
    limit: int | None = None,
) -> list[N]:
    """Returns the items after a name. `prefix` and `after` are the application's, and the items have stored names."""
    most, start = wanted(limit), namespace.stored(text_of("prefix", prefix))
    cursor = None if after is None else namespace.stored(text_of("after", after))
    found: list[N] = []
    while size := page_size(most, found):
        items = await part.call(query, cursor, size, start)
        found += items
        if len(items) < size:
            break
        cursor = items[-1].name
    return found
