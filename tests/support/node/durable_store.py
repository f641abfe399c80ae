"""Helpers that the `test_stores.py` files share."""

import asyncio
from typing import Any

from support.state_machines.stores import KeyValue


class Durable(KeyValue):
    """A store that claims to have applied everything up to an index, and holds nothing."""

    def __init__(self, at: Any) -> None:
        super().__init__()
        self.at = at

    async def applied_index(self) -> Any:
        await asyncio.sleep(0)
        return self.at
