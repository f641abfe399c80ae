"""A node that repeats a datastore's migration with another outcome stops, and stores nothing of it."""

import asyncio

import pytest

from raftify_ffi import ApplyError, MachineFailed, Raft
from support.harness import free_addrs, one_node, quick_config
from support.polling import TIMEOUT
from support.replicated.datastore_sources import load

FIRST = """
from raftify_ffi import Replicated

@dataclass
class Member:
    name: str

class Club(Datastore):
    members: Table[int, Member]

    def __init__(self) -> None:
        self.members = Table()

    @command
    def add(self, id: int, name: str) -> None:
        self.members[id] = Member(name)

    @query
    def names(self) -> list[str]:
        return [member.name for member in self.members.values()]
"""
BEFORE = FIRST.replace("Member", "MemberV1").replace("Club(Datastore", "ClubV1(Datastore, name='Club'")
SECOND = FIRST.replace("    name: str", "    title: str").replace(".name ", ".title ")
UPGRADE = "\n    def upgrade(self, old: ClubV1) -> None:\n        "
MIGRATION = BEFORE + SECOND.replace("(Datastore", "(Datastore, version=2, before=ClubV1") + UPGRADE
BROKEN = MIGRATION + "self.members = Table(); raise ValueError('a mistake')\n"
FIXED = MIGRATION + "self.members = {id: Member(row.name) for id, row in old.members.items()}\n"


@pytest.mark.parametrize("first_base", ["Datastore", "Replicated"])
@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize(
    ("activated", "replayed", "message"),
    [(BROKEN, FIXED, "with the release whose upgrade failed"), (FIXED, BROKEN, "succeeded on the leader")],
    ids=["failed", "succeeded"],
)
async def test_a_replay_with_another_outcome_stops_the_node_and_keeps_its_data(
    tmp_path, activated, replayed, message, has_snapshot, first_base
):
    def club_of(source):
        return load(source.replace("(Datastore", f"({first_base}", 1)).Club

    (addr,) = free_addrs(1)

    settings = {} if has_snapshot else {"shutdown_snapshot_timeout": 0}
    async with one_node(tmp_path, club_of(FIRST)(), addr=addr, **settings) as raft:
        await raft.call(type(raft.store).add, 1, "ann")

    club = club_of(activated)
    snapshots = tmp_path / "node-1" / "snapshots"
    async with one_node(tmp_path, club(), addr=addr, shutdown_snapshot_timeout=0) as raft:
        # No snapshot can be written, as if the node crashed before it had finished one. Nor can a rehearsal read one.
        earlier = snapshots.rename(tmp_path / "earlier")
        snapshots.touch()
        if activated is BROKEN:
            with pytest.raises(ApplyError, match="a mistake"):
                await raft.set_version(2, force=True)
        else:
            await raft.set_version(2, force=True)
        await raft.call(club.add, 2, "bob")

    snapshots.unlink()
    earlier.rename(snapshots)

    for _ in range(2):
        with pytest.raises(MachineFailed, match=message):
            async with Raft.build(1, addr, club_of(replayed)(), quick_config(tmp_path)) as raft:
                await asyncio.wait_for(raft.wait(), TIMEOUT)

    async with one_node(tmp_path, club(), addr=addr) as raft:
        assert await raft.call(club.names) == ["ann", "bob"]

    club = club_of(FIXED)
    async with one_node(tmp_path, club(), addr=addr) as raft:
        await raft.set_version(2)
        assert await raft.read(lambda state: [one.title for one in state.members.values()]) == ["ann", "bob"]
