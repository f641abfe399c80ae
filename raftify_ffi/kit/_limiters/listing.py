"""Lists the rate limiters in use. Any number of idle ones may lie between them, so it can take several queries."""

from __future__ import annotations

from typing import Final

from ..._errors import Refused
from .._common.part import PartProxy
from .._common.upgrade import OLDER_RELEASE
from .state import LimiterInfo, Limits

#: The limiters that one query reads. Commands wait while a node answers it.
_LIMITERS_PER_QUERY: Final = 1000


async def limiters_in_use(part: PartProxy, prefix: str, after: str | None, limit: int) -> list[LimiterInfo]:
    found: list[LimiterInfo] = []
    while len(found) < limit:
        try:
            page, after = await part.call(Limits.limit_scan, prefix, after, _LIMITERS_PER_QUERY)
        except Refused as error:
            if error.code != OLDER_RELEASE:
                raise
            return found + await part.call(Limits.limit_page, prefix, after, limit - len(found))
        found += page
        if after is None:
            break
    return found[:limit]
