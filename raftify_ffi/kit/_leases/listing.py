"""Lists and breaks leases, for operators. A lease's name has its kind in front, as in `lock/report`."""

from dataclasses import replace
from typing import Final

from .._common.namespace import Namespace
from .._common.part import PartProxy
from .state import Claimant, Holder, LeaseInfo, Leases

KINDS: Final = ("barrier", "election", "group", "lock", "partition", "rwlock", "semaphore")


def has_kind(name: str) -> bool:
    kind, slash, _ = name.partition("/")
    return bool(slash) and kind in KINDS


def with_kind(name: str) -> str:
    """Returns the name with its kind, which defaults to `lock`."""
    return name if has_kind(name) else f"lock/{name}"


class Listing:
    """The leases in a namespace."""

    def __init__(self, leases: PartProxy, names: Namespace) -> None:
        self._leases = leases
        self._names = names

    def _stored(self, name: str) -> str:
        kind, slash, rest = name.partition("/")
        return kind + slash + self._names.stored(rest) if slash else name

    def _local(self, stored: str) -> str:
        kind, slash, rest = stored.partition("/")
        return kind + slash + self._names.local(rest)

    async def claimants(self, name: str) -> list[Claimant]:
        """Returns the holders and waiters of the leases of any kind with this name, or of all leases."""
        stored = self._stored(name) if has_kind(name) else name and self._names.stored(name)
        found = await self._leases.call(Leases.claimants, stored)
        return [
            replace(one, name=self._local(one.name)) for one in found if self._names.has(one.name.partition("/")[2])
        ]

    async def claimant_page(self, name: str, offset: int, limit: int) -> list[Claimant]:
        found = await self._leases.call(Leases.claimant_page, self._stored(with_kind(name)), offset, limit)
        return [replace(one, name=self._local(one.name)) for one in found]

    async def page(self, prefix: str, after: str | None, limit: int) -> list[LeaseInfo]:
        kind, _, rest = prefix.partition("/") if has_kind(prefix) else ("", "", prefix)
        arguments = kind and f"{kind}/", self._names.stored(rest), after and self._stored(after), limit
        found = await self._leases.call(Leases.lease_page, *arguments)
        return [replace(one, name=self._local(one.name)) for one in found]

    async def break_lease(self, name: str, token: int | None) -> list[Holder]:
        stored = self._stored(with_kind(name))
        return await self._leases.call(Leases.break_lease, stored, token)
