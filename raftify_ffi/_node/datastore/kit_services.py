"""The leader's work for a datastore's kit: its clocks and its evictions. It begins when the kit is loaded."""

from pathlib import Path
from typing import Final

from ..._datastore.kit.slot import KitSlot
from ..._util.cancel_scope import cancel_all
from ..classes.alarm_clock import AlarmClock
from ..classes.eviction import evict
from ..classes.leader_contact import LeaderContact
from ..leadership import LibraryMember, Member
from ..node_caller import NodeCaller
from ..running import RunningNode

_FILE_NAME: Final = "kit-alarms.json"


class KitServices:
    def __init__(self, node: RunningNode, kit: KitSlot) -> None:
        self._node = node
        self._kit = kit
        self._contact: LeaderContact | None = None

    async def run(self, raft: Member, caller: NodeCaller) -> None:
        """Returns when the node has stopped."""
        node = self._node
        work = node.tasks.spawn(
            "kit", f"the kit of {node.name}", self._serve(LibraryMember(raft, caller.begun), caller)
        )
        try:
            await node.ended.wait()
        finally:
            await cancel_all([work])

    async def _serve(self, raft: Member, caller: NodeCaller) -> None:
        node, kit = self._node, await self._kit.is_loaded.wait()
        assert node.directory is not None
        self._contact = LeaderContact(node, kit, Path(node.directory), _FILE_NAME)

        clock = AlarmClock(raft, caller, kit, node.tasks, self._contact.unreported, caller.caught_up)
        eviction = node.tasks.spawn(
            "eviction", f"the eviction of {node.name}'s kit", evict(raft, caller, kit, node.tasks)
        )
        try:
            await clock.run()
        finally:
            await cancel_all([eviction])

    def notice_reports(self) -> None:
        if self._contact is not None:
            self._contact.unreported.notice_reports()

    async def save(self, timeout: float) -> None:
        if self._contact is not None:
            await self._contact.save(timeout)
