"""A class that has become a datastore is deployed by restarts, although it keeps its `before=` class and its markers."""

import pytest

from raftify_ffi import Refused
from raftify_ffi._datastore.state.log_entries import ENTRY_PREFIX
from support.harness import LoopCluster, free_addrs, one_node
from support.polling import TIMEOUT, until
from support.replicated.datastore_sources import load

DETERMINISTIC = """
from raftify_ffi import Replicated, Since

@dataclass
class User:
    id: int
    plan: Annotated[str, Since(2)] = "free"

class Desk(Replicated, version=2):
    users: Table[int, User]

    def __init__(self):
        self.users = Table()

    @command
    def add(self, id: int) -> None:
        self.users[id] = User(id)
"""
CONVERTED = (
    DETERMINISTIC.replace("Desk(Replicated", "DeskV2(Replicated, name='Desk'")
    + """
class Desk(Datastore, version=3, before=DeskV2):
    users: Table[int, User]

    @command
    def add(self, id: int) -> None:
        self.users[id] = User(id=id)
"""
)
EDITED = CONVERTED.replace("User(id=id)", "User(id, 'paid')") + "    count: int = 0\n"


@pytest.mark.parametrize("changed_code", ["report", pytest.param("refuse", marks=pytest.mark.deep)])
async def test_a_converted_class_is_restarted_edited_and_rolled_back(tmp_path, changed_code):
    source = DETERMINISTIC
    settings = {"changed_code": changed_code, "shutdown_snapshot_timeout": TIMEOUT}

    async def deploy(release):
        nonlocal source
        source = release
        for node in cluster.nodes:
            await node.stop()
            await node.start()
            await node.raft.wait_for(ready=True, timeout=TIMEOUT)

    async def add(id):
        raft = cluster.leader.raft
        await raft.call(type(raft.store).add, id)

    async with LoopCluster(lambda _: load(source).Desk(), tmp_path, **settings) as cluster:
        await add(1)
        await deploy(CONVERTED)
        await cluster.leader.raft.set_version(3)

        for id, release in enumerate([EDITED, CONVERTED], start=2):
            await deploy(release)
            await add(id)

        plans = await cluster.leader.raft.read(lambda desk: [user.plan for user in desk.users.values()])
        assert plans == ["free", "paid", "free"]
        assert await cluster.states_equal()


async def test_bytes_that_look_like_an_entry_are_rejected_before_and_after_the_conversion(tmp_path):
    (addr,) = free_addrs(1)
    async with one_node(tmp_path, load(DETERMINISTIC).Desk(), addr=addr) as raft:
        await raft.call(type(raft.store).add, 1)

    async with one_node(tmp_path, load(CONVERTED).Desk(), addr=addr) as raft:
        await until(lambda: raft.status.format.active >= 9)
        with pytest.raises(Refused):
            await raft.propose(ENTRY_PREFIX + b"text")

        await raft.set_version(3)
        with pytest.raises(Refused):
            await raft.propose(ENTRY_PREFIX + b"text")
        assert await raft.read(lambda desk: list(desk.users)) == [1]
