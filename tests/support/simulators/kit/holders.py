"""The code that believes it holds a lease, for the checks that locks and jobs share."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from raftify_ffi.kit._common.renewal import Renewal

from .world import Client


def check_lease(renewal: Renewal, left: float, what: object) -> None:
    """Checks that a holder would give up before the cluster may expire its lease, in `left` seconds. This finds a
    miscounted lease even if the next renewal arrives in time."""
    assert renewal.left <= max(left, 0), (
        f"the holder of {what} relies on its lease for longer than the cluster keeps it"
    )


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
