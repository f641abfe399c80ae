"""The async handle that distributes items among processes."""

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import replace
from hashlib import blake2b
from typing import Any, Final

from ..._errors import InvalidArgument
from .._common.errors import LeaseLost
from .._common.values import result_of, text_of
from .handles import Group, Lease
from .keeper import Keeper, Terms
from .state import ANY

#: Processes an item, given the item and its fencing token.
Work = Callable[[str, int], Awaitable[object]]

_MAX_QUOTED_CHARS: Final = 100


class Partition:
    """Distributes items, such as shards or customers, among the running processes."""

    def __init__(self, keeper: Keeper, terms: Terms, items: Iterable[str]) -> None:
        name = terms.name.partition("/")[2]
        if "/" in name:
            raise InvalidArgument(
                f'partition({name[:_MAX_QUOTED_CHARS]!r}): the name must not contain "/", which separates it from an item'
            )
        if isinstance(items, str):
            raise InvalidArgument(
                f"partition({name!r}, {items[:_MAX_QUOTED_CHARS]!r}): items must be a list of strings, not a single string"
            )
        self._keeper = keeper
        self._terms = terms
        self._items = sorted({text_of(f"partition({name!r})", item) for item in items})

    async def run(self, work: Work) -> None:
        """Calls `await work(item, token)` repeatedly for each item assigned to this process, until cancelled.

        When processes join or leave, the items are rebalanced, and `work` is cancelled for each item that moves. Each
        item has a lock, so the new owner starts only after the old one has stopped. An exception from `work` ends
        the call and propagates.
        """
        me = f"{self._terms.value} {secrets.token_hex(12)}"
        group = Group(self._keeper, replace(self._terms, room=ANY, value=me))
        mine: dict[str, asyncio.Task[None]] = {}
        #: All running tasks in the order of their start, including those for items that have moved on.
        tasks: dict[asyncio.Task[Any], None] = {}
        async with group:
            members = group.watch()
            change = asyncio.ensure_future(anext(members))
            try:
                while True:
                    done, _ = await asyncio.wait({change, *tasks}, return_when=asyncio.FIRST_COMPLETED)
                    for task in done & tasks.keys():
                        del tasks[task]
                        if not task.cancelled():
                            task.result()  # always raises, because the task never returns
                    if change not in done:
                        continue
                    now = {item for item, member in divided(self._items, change.result()).items() if member == me}
                    for item in sorted(mine.keys() - now):
                        mine.pop(item).cancel()
                    for item in sorted(now - mine.keys()):
                        mine[item] = asyncio.create_task(self._care(item, work))
                        tasks[mine[item]] = None
                    change = asyncio.ensure_future(anext(members))
            finally:
                with self._keeper.releases.coming():
                    for task in (change, *tasks):
                        task.cancel()
                    await asyncio.gather(change, *tasks, return_exceptions=True)

    async def _care(self, item: str, work: Work) -> None:
        terms = replace(self._terms, name=f"{self._terms.name}/{item}")
        while True:
            try:
                async with Lease(self._keeper, terms, None, outlasts_outages=True) as token:
                    await result_of(work(item, token))
            except LeaseLost as error:
                if error.lease != terms.name:
                    raise  # `work` has lost a lease of its own


def divided(items: Collection[str], members: Collection[str]) -> dict[str, str]:
    """Assigns each item to a member. The members' shares differ by at most one item, and most items stay where they are
    when a member joins or leaves."""
    found: dict[str, str] = {}
    load = dict.fromkeys(members, 0)
    if not load:
        return found
    least = len(items) // len(load)
    for item in items:
        free = [one for one in load if load[one] < least] or [one for one in load if load[one] == least]
        found[item] = max(free, key=lambda one: blake2b(f"{one} {item}".encode()).digest())
        load[found[item]] += 1
    return found
