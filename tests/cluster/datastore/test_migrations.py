"""What callers and operators see before a datastore's migration is activated, and if it cannot be."""

import asyncio
import os
import subprocess
import sys

import pytest

from raftify_ffi import ApplyError, InvalidArgument, MembershipError, Raft, RaftServiceClient, Refused
from support.harness import QUICK_ELECTIONS, LoopCluster, free_addrs, nodes_at, one_node, quick_config
from support.polling import TIMEOUT
from support.replicated.datastore_sources import HEADER, load
from support.running.cli_runner import raftify_cli

FIRST = """
@dataclass
class Member:
    age: str

class Club(Datastore):
    members: Table[int, Member]

    @command
    def add(self, id: int, member: Member) -> None:
        self.members[id] = member

    @query
    def count(self, member: Member) -> int:
        return list(self.members.values()).count(member)

    @query
    def has(self, id: int) -> bool:
        return id in self.members
"""
BEFORE = FIRST.replace("Member", "MemberV1").replace("Club(Datastore", "ClubV1(Datastore, name='Club'")
LOOP = "for id, old_row in old.members.items(): self.members[id] = Member(int(old_row.age))"


def migration(upgrade=f"self.members = Table()\n        {LOOP}", fields="years: int"):
    source = BEFORE + FIRST.replace("age: str", fields).replace("(Datastore", "(Datastore, version=2, before=ClubV1")
    return source + f"\n    def upgrade(self, old: ClubV1) -> None:\n        {upgrade}\n"


async def store_ages(directory, *ages, **settings):
    first = load(FIRST)
    async with one_node(directory, first.Club(), **settings) as raft:
        for id, age in enumerate(ages):
            await raft.call(first.Club.add, id, first.Member(age))


async def test_a_failed_upgrade_names_its_row_and_the_next_step(tmp_path):
    async def cli(*words):
        return await asyncio.to_thread(raftify_cli, tmp_path, *words)

    await store_ages(tmp_path, "30", "old", "50")
    async with one_node(tmp_path, load(migration()).Club()) as raft:
        failed = await cli("version", "set", raft.addr, "2")
        assert (failed.returncode, failed.stderr) == (
            4,
            "raftify_cli: the upgrade to version 2 has failed: ValueError: invalid literal for int() with base 10: 'old' "
            "(the last row that it used was ClubV1.members[1]). The previous version keeps serving. Restart every "
            "member with a fixed upgrade, or repair the data, and then activate version 2 again\n",
        )

        await cli("table", "set", raft.addr, "members", "1", "--field", "age=40")
        await raft.set_version(2)
        assert await raft.read(lambda club: [one.years for one in club.members.values()]) == [30, 40, 50]


RESULTS = """
class ShopV1(Datastore, name="Shop"):
    orders: int = 0

    @command
    def order(self) -> int:
        self.orders += 1
        return self.orders

    @query
    def count(self) -> int:
        return self.orders

    @query
    def totals(self) -> dict[str, int]:
        return {"orders": self.orders}

class Shop(Datastore, version=2, before=ShopV1):
    orders: int = 0

    @command
    def order(self) -> str:
        self.orders += 1
        return str(self.orders)

    @query
    def count(self) -> str:
        return str(self.orders)

    @query
    def totals(self) -> dict:
        return {"orders": self.orders}
"""


@pytest.mark.parametrize("is_client", [False, True], ids=["node", "client"])
async def test_a_call_is_refused_while_the_active_version_returns_another_plain_type(tmp_path, is_client):
    async def assert_refused(caller, *methods):
        for method in methods:
            with pytest.raises(Refused) as refusal:
                await caller.call(method)
            assert (refusal.value.code, refusal.value.committed) == ("raftify.version", False)

    shop = load(RESULTS)
    async with one_node(tmp_path, shop.ShopV1()) as raft:
        await raft.call(shop.ShopV1.order)

    async with one_node(tmp_path, shop.Shop()) as raft, RaftServiceClient.connect(raft.addr) as client:
        caller = client if is_client else raft
        await assert_refused(caller, shop.Shop.order, shop.Shop.count)
        assert await caller.call(shop.Shop.totals) == {"orders": 1}

        await raft.set_version(2)
        assert [await caller.call(shop.Shop.order), await caller.call(shop.Shop.count)] == ["2", "2"]
        await assert_refused(raft, shop.ShopV1.order, shop.ShopV1.count)
        assert await caller.call(shop.ShopV1.totals) == {"orders": 2}


SHORT_AGE = "age: Annotated[str, msgspec.Meta(max_length=2)]"


@pytest.mark.parametrize(
    ("upgrade", "fields"),
    [
        ("self.members = Table(); self.members[1] = Member('old')", "years: int"),
        ("self.members = {id: Member(row.age) for id, row in old.members.items()}", SHORT_AGE),
        ("self.members = old.members", SHORT_AGE),
        ("pass", "age: str\n    plan: str = ''\n    def __post_init__(self): int(self.age)"),
    ],
    ids=["a written row", "an assigned dict", "an assigned table", "a table that is carried over"],
)
async def test_an_invalid_row_of_a_migration_is_named(tmp_path, upgrade, fields):
    await store_ages(tmp_path, "30", "old", "50")

    async with one_node(tmp_path, load(migration(upgrade, fields)).Club()) as raft:
        with pytest.raises(ApplyError, match=r"\.members\[1\]\)\. The previous version keeps serving"):
            await raft.set_version(2)


async def test_arguments_of_the_new_types_are_refused_until_the_activation(tmp_path):
    await store_ages(tmp_path, "30")
    new = load(migration())
    calls = [(new.Club.add, 1, new.Member(30)), (new.Club.count, new.Member(30))]

    async with one_node(tmp_path, new.Club()) as raft, RaftServiceClient.connect(raft.addr) as client:
        for caller in (raft, client):
            for call in calls:
                with pytest.raises(Refused, match="version set ADDR 2") as raised:
                    await caller.call(*call)
                assert (raised.value.code, raised.value.committed) == ("raftify.version", False)
            with pytest.raises(InvalidArgument):
                await caller.call(new.Club.has, "one")

        await raft.set_version(2)
        assert await client.call(new.Club.count, new.Member(30)) == 1


@pytest.mark.deep
async def test_members_with_different_defaults_do_not_migrate(tmp_path):
    regions = {}

    def store(node_id):
        return load(
            migration(fields=f"years: int\n    region: str = {regions[node_id]!r}") if regions else FIRST
        ).Club()

    async def deploy(nodes):
        for node in nodes:
            await node.restart()
            await node.raft.wait_for(ready=True, timeout=TIMEOUT)

    async with LoopCluster(store, tmp_path) as cluster:
        raft = cluster.leader.raft
        await raft.call(type(raft.store).add, 1, sys.modules[type(raft.store).__module__].Member("30"))
        regions.update({1: "east", 2: "east", 3: "west"})
        await deploy(cluster.nodes)
        with pytest.raises(MembershipError, match="define version 2 of the state machine differently"):
            await cluster.nodes[0].raft.set_version(2)

        regions[3] = "east"
        await deploy(cluster.nodes[2:])
        await cluster.nodes[2].raft.set_version(2)
        assert await cluster.states_equal()


async def test_members_with_different_defaults_found_a_cluster_after_a_restart(tmp_path):
    def store(node_id):
        return load(migration(fields=f"years: int\n    region: int = {node_id}")).Club()

    peers = dict(enumerate(free_addrs(2), 1))
    for node_id, addr in peers.items():
        async with Raft.build(node_id, addr, store(node_id), quick_config(tmp_path), peers) as alone:
            assert not alone.status.leader_id

    async with nodes_at(tmp_path, peers, store, raft_config=QUICK_ELECTIONS) as (raft, _):
        assert not await raft.call(type(raft.store).has, 1)
        assert raft.status.versions.in_force == 2


#: Its default is another one at each start. With CRASH, it is killed during the activation.
PROGRAM = (
    HEADER
    + "import asyncio, os, sys\nfrom raftify_ffi import Config, Raft\n"
    + migration(
        f"if 'CRASH' in os.environ: os._exit(9)\n        self.members = Table()\n        {LOOP}",
        "years: int\n    joined: datetime = datetime.now()",
    )
    + """
async def main(directory, addr):
    async with Raft.build(1, addr, Club(), config=Config(log_dir=directory), peers={1: addr}) as raft:
        await raft.wait_for(ready=True)
        if "CRASH" in os.environ:
            await raft.set_version(2, force=True)
        print(await raft.read(lambda club: club.members[0].years))

asyncio.run(main(*sys.argv[1:]))
"""
)


@pytest.mark.deep
@pytest.mark.parametrize("attempt", range(3))
@pytest.mark.parametrize("version", [1, 2])
async def test_a_single_node_finishes_its_migration_although_a_default_has_changed(tmp_path, version, attempt):
    """The crash comes either before or after the node has recorded the next version as active."""
    (addr,) = free_addrs(1)
    first = load(FIRST.replace("(Datastore", f"(Datastore, version={version}"))
    async with one_node(tmp_path, first.Club(), addr=addr) as raft:
        await raft.call(first.Club.add, 0, first.Member("30"))

    program = PROGRAM.replace("version=2", f"version={version + 1}").replace("version(2,", f"version({version + 1},")
    (tmp_path / "club.py").write_text(program.replace("name='Club'", f"name='Club', version={version}"))

    def run(**variables):
        command = [sys.executable, tmp_path / "club.py", tmp_path, addr]
        return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=TIMEOUT)

    assert (await asyncio.to_thread(run, CRASH="1")).returncode == 9
    done = await asyncio.to_thread(run)
    assert done.stdout == "30\n", done.stderr
    assert "was activated with other defaults" in done.stderr


@pytest.mark.deep
def test_a_set_in_a_default_does_not_depend_on_the_process():
    fields = "years: int\n    tags: frozenset[str] = frozenset('abcdefgh')"
    source = HEADER + migration(fields=fields) + "    labels: frozenset[str] = frozenset('abcdefgh')\n"
    source += "from raftify_ffi._new_machine import new_machine\n"
    source += "print(new_machine(Club()).facts.supported_versions)"

    hashes = {
        subprocess.check_output([sys.executable, "-c", source], env=os.environ | {"PYTHONHASHSEED": seed})
        for seed in "12"
    }
    assert len(hashes) == 1
