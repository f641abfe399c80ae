"""`DeterministicMachine`: the store for a class whose commands every node runs."""

from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

from .._classes.definition.interface import Interface
from .._classes.definition.replicated import Replicated
from .._classes.snapshot.read_back import ReadBack
from .._machine.admin_source import Source
from .._machine.base import Machine
from .._machine.bootstrap import Bootstrap
from .._machine.digest.state_walk import StateWalk
from .._model.prepare import PrepareBatch, Verdict
from .._values.stepwise import Steps
from .call_applier import CallApplier
from .digests import object_walk
from .inactive_fields import open_added_fields
from .object_source import ObjectSource
from .snapshots.object_snapshots import ObjectSnapshots, offer_object
from .verdicts import frees_space, judge


class DeterministicMachine(Machine):
    def __init__(self, state: Replicated, *, is_blank: bool = False) -> None:
        super().__init__(state, is_blank=is_blank)
        self._calls = CallApplier(self)
        self._snapshots = ObjectSnapshots(self)

    def detach(self) -> None:
        super().detach()
        self._calls.end_checks()

    def admin_source(self) -> Source:
        return ObjectSource(self)

    def new_walk(self) -> StateWalk:
        return object_walk(self.interface, self.state)

    # ---- commands ----------------------------------------------------------------------------------------------------

    def judge(self, batch: PrepareBatch, is_exempt: Callable[[bytes], bool]) -> list[Verdict]:
        return judge(self, batch, is_exempt)

    def frees_space(self, command: bytes) -> bool:
        return frees_space(self, command)

    def _applier(self, positions: Iterator[tuple[int, int, int]], format: int) -> Callable[[bytes], bytes]:
        return self._calls.applier(positions, format)

    # ---- versions ----------------------------------------------------------------------------------------------------

    def enter(self, interface: Interface, state: Any) -> None:
        super().enter(interface, state)
        self._calls.enter(interface)

    def open_added_fields(self, new: Interface) -> Steps:
        return open_added_fields(self.interface, new, self.state, self.moment)

    async def reload(self, read_back: ReadBack) -> None:
        await self._snapshots.reload(read_back)

    # ---- snapshots ---------------------------------------------------------------------------------------------------

    def _offer(self, state: Replicated) -> Bootstrap:
        return offer_object(state, self.interface)

    async def _capture(self) -> AsyncIterator[bytes]:
        return await self._snapshots.capture()

    def restore(self, data: bytes) -> None:
        self._snapshots.restore(data)

    async def restore_chunks(self, chunks: Any) -> None:
        await self._snapshots.restore_chunks(chunks)
