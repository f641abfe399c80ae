"""Builds a listing of any length from the bounded pages that one query returns."""

from collections.abc import Sized
from typing import Any

from ..._classes.definition.methods import Query
from .._common.namespace import Namespace
from .._common.paging import wanted
from .._common.part import PartProxy
from .._common.values import text_of
from .messages import QueueStats
from .timers import MAX_PAGE_ITEMS, Pending


def page_size(most: int, found: Sized) -> int:
    return min(most - len(found), MAX_PAGE_ITEMS)


async def by_name[N: (QueueStats, Pending)](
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
