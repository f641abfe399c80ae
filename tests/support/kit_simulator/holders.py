"""The code that believes it holds a lease, for the checks that locks and jobs share."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from .world import Client


@dataclass(eq=False)
class Holder:
    client: Client
    token: int
    is_exclusive: bool = True
    #: For a holder that is never cancelled, as a thread is not: whether it would see that its lease is lost.
    sees_loss: Callable[[], bool] | None = None

    @property
    def is_working(self) -> bool:
        """A paused process cannot know that it has lost its lease. That is what the fencing token is for."""
        return self.client.is_awake if self.sees_loss is None else not self.sees_loss()


class Holders:
    def __init__(self) -> None:
        self._by_name: dict[object, list[Holder]] = {}

    def working(self, name: object) -> list[Holder]:
        return [holder for holder in self._by_name.get(name, ()) if holder.is_working]

    @contextmanager
    def hold(self, name: object, holder: Holder) -> Iterator[None]:
        self._by_name.setdefault(name, []).append(holder)
        try:
            yield
        finally:
            self._by_name[name].remove(holder)
