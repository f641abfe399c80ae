"""Nodes, clients and the CLI call a datastore whose nodes run two releases."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from raftify_ffi import RaftServiceClient, Refused, ResultLost, connect_blocking
from raftify_ffi.testing import Cluster
from support.replicated.datastore_releases import load
from support.running.cli_runner import answer, raftify_cli

COMMON = """
    class Book(Datastore):
        lines: Table[int, str]

        @query
        def contents(self) -> list[str]:
            return list(self.lines.values())
"""
OLD = load(
    COMMON,
    """
    class Note(BaseModel):
        text: str

    @dataclass
    class Receipt:
        number: int
        state: Literal["stored"] = "stored"

    class Desk(Book):
        @command
        def add(self, note: Note, times: int = 1) -> Receipt:
            self.lines[len(self.lines)] = note.text * times
            return Receipt(len(self.lines))

        @query
        def last(self) -> Receipt:
            return Receipt(len(self.lines))
    """,
)
NEW = load(
    COMMON,
    """
    class Note(BaseModel):
        text: str
        is_loud: bool = False

    @dataclass
    class Receipt:
        number: int
        state: Literal["stored", "urgent"] = "stored"
        release: str = "unknown"

    class Desk(Book):
        @command
        def add(self, note: Note, prefix: str = "", times: int = 1) -> Receipt:
            self.lines[len(self.lines)] = prefix + (note.text.upper() if note.is_loud else note.text) * times
            return self.last()

        @command
        def clear(self) -> None:
            self.lines.clear()

        @query
        def last(self, offset: int = 0) -> Receipt:
            is_urgent = any(line.endswith("!") for line in self.lines.values())
            return Receipt(len(self.lines) + offset, "urgent" if is_urgent else "stored", "new")

        @query
        def count(self) -> int:
            return len(self.lines)
    """,
)


@asynccontextmanager
async def mixed_cluster(tmp_path):
    """Node 1 leads with the old release, and node 2 has the new one."""
    async with Cluster(lambda node_id: NEW.Desk() if node_id == 2 else OLD.Desk(), tmp_path) as cluster:
        await lead(cluster, 1)
        yield cluster


async def lead(cluster, node_id):
    leader = await cluster.wait_for_leader()
    if leader.id != node_id:
        await leader.raft.transfer_leader(node_id)
    await cluster.settle()


async def assert_refused(call, reason):
    with pytest.raises(Refused, match=reason) as caught:
        await call
    assert (caught.value.code, caught.value.committed, caught.value.retryable) == ("raftify.other_release", False, True)


async def test_a_release_is_tried_by_transferring_the_leadership_to_it_and_back(tmp_path):
    async with mixed_cluster(tmp_path) as cluster:
        old, new = cluster[1].raft, cluster[2].raft

        assert await new.call(NEW.Desk.add, NEW.Note(text="a"), times=2) == NEW.Receipt(1)
        await assert_refused(new.call(NEW.Desk.add, NEW.Note(text="b"), "-"), "does not know the argument `prefix`")
        await assert_refused(new.call(NEW.Desk.add, NEW.Note(text="b", is_loud=True)), "the field `note.is_loud`")
        await assert_refused(new.call(NEW.Desk.clear), "has no such command")
        assert await new.call(NEW.Desk.count) == 1  # a node answers its own queries

        await lead(cluster, 2)
        assert await new.call(NEW.Desk.add, NEW.Note(text="b", is_loud=True), "-") == NEW.Receipt(2, release="new")
        assert await old.call(OLD.Desk.add, OLD.Note(text="c"), 3) == OLD.Receipt(3)
        with pytest.raises(ResultLost, match=r"does not know the value 'urgent' of `return\.state`") as caught:
            await old.call(OLD.Desk.add, OLD.Note(text="d!"))
        assert caught.value.committed

        await lead(cluster, 1)
        await assert_refused(new.call(NEW.Desk.clear), "has no such command")
        assert await old.call(OLD.Desk.contents) == ["aa", "-B", "ccc", "d!"]
        assert not (await old.verify()).differences


async def test_concurrent_commands_keep_their_order_if_the_leader_lacks_only_the_defaults_of_some(tmp_path):
    async with mixed_cluster(tmp_path) as cluster:
        async with RaftServiceClient.connect(cluster.addrs[1]) as client:
            for caller in (client, cluster[2].raft):
                releases = [NEW, OLD if caller is client else NEW] * 50
                calls = (caller.call(one.Desk.add, one.Note(text=f"{number} ")) for number, one in enumerate(releases))
                await asyncio.gather(*calls)

        assert await cluster.call(OLD.Desk.contents) == [f"{number} " for number in range(100)] * 2


async def test_clients_query_and_watch_the_nodes_of_another_release(tmp_path):
    async with mixed_cluster(tmp_path) as cluster:
        async with RaftServiceClient.connect(cluster.addrs[1]) as client:
            watch = client.watch(NEW.Desk.last)
            assert await anext(watch) == await client.call(NEW.Desk.last) == NEW.Receipt(0)
            assert await client.call(NEW.Desk.last, 5) == NEW.Receipt(5, release="new")  # node 2 answers instead
            counts = client.watch(NEW.Desk.count)
            assert await anext(counts) == await client.call(NEW.Desk.count) == 0
            await assert_refused(client.call(NEW.Desk.clear), "has no such command")
            await client.call(NEW.Desk.add, NEW.Note(text="a"))
            assert (await anext(watch), await anext(counts)) == (NEW.Receipt(1), 1)

            await cluster[2].stop()
            await assert_refused(client.call(NEW.Desk.last, 5), "does not know the argument `offset`")
            await assert_refused(anext(counts), "has no such query")
            await cluster[2].start()
            await cluster[2].raft.read()  # a node that is still connecting cannot take over

        await lead(cluster, 2)
        async with RaftServiceClient.connect(cluster.addrs[2]) as client:
            watch = client.watch(OLD.Desk.last)
            assert await anext(watch) == await client.call(OLD.Desk.last) == OLD.Receipt(1)
            await client.call(NEW.Desk.add, NEW.Note(text="b!"))
            await assert_refused(client.call(OLD.Desk.last), "does not know the value 'urgent'")
            await assert_refused(anext(watch), "does not know the value 'urgent'")

            await client.call(NEW.Desk.clear)
            assert await anext(watch) == OLD.Receipt(0)


async def test_a_blocking_client_calls_another_release(tmp_path):
    async with mixed_cluster(tmp_path) as cluster:

        def use_client():
            with connect_blocking(cluster.addrs[1]) as client:
                assert client.call(NEW.Desk.add, NEW.Note(text="a")) == NEW.Receipt(1)
                assert next(client.watch(NEW.Desk.last)) == NEW.Receipt(1)
                client.call(NEW.Desk.add, NEW.Note(text="b"), "-")

        await assert_refused(asyncio.to_thread(use_client), "does not know the argument `prefix`")


async def test_a_client_that_knows_only_a_base_class_may_have_another_release_of_it(tmp_path):
    base = """
        class Counter(Datastore):
            total: int = 0

            @command
            def add(self, amount: int{}) -> int:
                self.total += amount
                return self.total

        class Desk(Counter): ...
    """
    old, new = load(base.format("")), load(base.format(", reason: str = ''"))
    async with Cluster(old.Desk, tmp_path, nodes=1) as cluster, RaftServiceClient.connect(cluster.addrs[1]) as client:
        assert await client.call(new.Counter.add, 2) == 2
        await assert_refused(client.call(new.Counter.add, 2, "gift"), "does not know the argument `reason`")


async def test_the_cli_calls_a_leader_of_another_release_than_the_node_that_it_asks(tmp_path):
    async with mixed_cluster(tmp_path) as cluster:

        async def cli(node_id, *arguments):
            return await asyncio.to_thread(raftify_cli, tmp_path, "call", cluster.addrs[node_id], *arguments)

        assert answer(await cli(2, "add", '{"text": "a"}')) == {"number": 1, "state": "stored"}
        refused = await cli(2, "add", '{"text": "a"}', "+")
        assert refused.returncode
        assert "does not know the argument `prefix`" in refused.stderr

        await lead(cluster, 2)
        assert answer(await cli(1, "add", '{"text": "b"}', "2")) == {"number": 2, "state": "stored", "release": "new"}
        assert answer(await cli(2, "contents")) == ["a", "bb"]


USERS = """
    @dataclass
    class User:
        email: str
        {}

    class Desk(Datastore):
        users: Table[str, User]

        @command
        def save(self, name: str, user: User) -> User:
            self.users[name] = user
            return user

        @command
        def touch(self, name: str) -> User:
            return self.users[name]

        @query
        def get(self, name: str) -> User:
            return self.users[name]

        @query
        def masked(self, name: str) -> User:
            return User(**vars(self.users[name]) | dict(email="?"))
"""


async def test_every_kind_of_caller_keeps_and_sees_a_field_that_one_release_lacks(tmp_path):
    old, new = load(USERS.format("")), load(USERS.format("is_banned: bool = False"))
    async with Cluster(lambda node_id: new.Desk() if node_id == 2 else old.Desk(), tmp_path) as cluster:
        await lead(cluster, 2)
        for name in ("ann", "bob"):
            await cluster[2].raft.call(new.Desk.save, name, new.User("a"))

        async with RaftServiceClient.connect(cluster.addrs[1]) as client:
            watches = [client.watch(query, "ann") for query in (new.Desk.get, new.Desk.masked)]
            assert [await anext(watch) for watch in watches] == [new.User("a"), new.User("?")]
            await cluster[2].raft.call(new.Desk.save, "ann", new.User("a", True))
            assert [await anext(watch) for watch in watches] == [new.User("a", True), new.User("?", True)]

        async with RaftServiceClient.connect(cluster.addrs[1]) as client:
            batch = await asyncio.gather(*(client.call(new.Desk.get, name) for name in ("ann", "bob") * 10))
            assert batch == [new.User("a", True), new.User("a")] * 10

        def use_blocking_client():
            with connect_blocking(cluster.addrs[1]) as client:
                found = client.call(new.Desk.masked, "ann"), next(client.watch(new.Desk.masked, "ann"))
                client.call(old.Desk.save, "ann", old.User("b"))
                return found

        assert await asyncio.to_thread(use_blocking_client) == (new.User("?", True),) * 2
        await cluster[1].raft.call(old.Desk.save, "ann", old.User("c"))

        await lead(cluster, 1)
        with pytest.raises(Refused, match=r"does not declare User\.is_banned") as caught:
            await cluster[2].raft.call(new.Desk.touch, "ann")
        assert (caught.value.code, caught.value.committed) == ("raftify.unknown_value", False)
        assert await cluster[2].raft.call(new.Desk.get, "ann") == new.User("c", True)


async def test_the_cli_asks_another_member_if_its_node_cannot_read_a_row(tmp_path):
    old, new = (load(USERS.format(f"role: Literal[{roles}] = 'guest'")) for roles in ("'guest'", "'guest', 'admin'"))
    async with Cluster(lambda node_id: new.Desk() if node_id == 2 else old.Desk(), tmp_path) as cluster:
        await lead(cluster, 2)
        await cluster[2].raft.call(new.Desk.save, "ann", new.User("a", "admin"))

        found = await asyncio.to_thread(raftify_cli, tmp_path, "query", cluster.addrs[1], "get", "ann")
        assert answer(found) == {"email": "a", "role": "admin"}
