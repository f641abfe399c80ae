"""Tracks the header of a chord, so that the task that finishes last sends the body.

Every step is idempotent, because a header task may be redelivered after its worker has died at any point:

- Each outcome has its own key. A counter tells when it is worth reading them all. It may be too high, never too low.
- The last task claims the chord with a compare-and-swap. Only a redelivery of that task can claim it again.
"""

import math
from typing import Any, Final, NamedTuple

from ... import kit
from ..._errors import suppress_refusal

_CHORDS: Final = "celery.chords"


class Header(NamedTuple):
    """A finished header: the encoded outcomes of its tasks in order, and its structure if it has nested groups."""

    outcomes: list[Any]
    structure: Any


class Chord:
    """The keys of one chord."""

    def __init__(self, shared: kit.Shared, name: str, ttl: float | None) -> None:
        self._keys = shared.dict(_CHORDS)
        self._prefix = f"{len(name)}/{name}/"  # the length keeps one name from being the prefix of another
        self._ttl = ttl

    async def _set(self, key: str, value: Any, if_version: int | None = None) -> None:
        await self._keys.set(self._prefix + key, value, ttl=self._ttl, if_version=if_version)

    async def set_size(self, size: int) -> None:
        """Celery calls this before it sends the last task of the header."""
        await self._set("size", [size, None])

    async def set_structure(self, structure: Any) -> None:
        await self._set("structure", structure)

    async def add_member(self, task_id: str) -> None:
        await self._set(f"added/{task_id}", None)

    async def finish_part(self, task_id: str, index: int | None, outcome: Any) -> Header | None:
        """Records a task's outcome. Returns the header if this task must send the body."""
        part = f"part/{index}/{task_id}"  # a header can contain the same frozen signature twice
        await self._set(part, [index, outcome])
        count = await self._keys.increment(self._prefix + "count", ttl=self._ttl)
        if (entry := await self._keys.entry(self._prefix + "size")) is None:
            return None
        size, claimant = entry.value
        if count < size or claimant not in (None, part):
            return None
        added = await self._keys.scan(self._prefix + "added/", limit=None)
        if count < size + len(added):
            return None
        parts = await self._keys.scan(self._prefix + "part/", limit=None)
        # A task adds members before it finishes, so this second read includes the members that any of these parts added.
        if len(parts) < size + len(await self._keys.scan(self._prefix + "added/", limit=None)):
            return None
        structure = await self._keys.get(self._prefix + "structure")
        with suppress_refusal("changed"):
            await self._set("size", [size, part], entry.version)
            parts.sort(key=lambda part: (math.inf if part.value[0] is None else part.value[0], part.version))
            return Header([part.value[1] for part in parts], structure)
        return None

    async def delete(self) -> None:
        await self._keys.clear(self._prefix)
