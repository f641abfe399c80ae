"""A node that has been rolled back leads a datastore whose rows a newer release has written."""

import pytest

from raftify_ffi import Refused
from raftify_ffi.testing import Cluster
from support.replicated.datastore_releases import load

DESK = """
    class Desk(Datastore, Timed):
        users: Table[str, User]
        archive: Table[str, User]

        @command
        def add(self, name: str, user: User) -> None:
            self.users[name] = user

        @command
        def visit(self, name: str) -> None:
            self.users[name].visits += 1

        @command
        def expire(self, names: list[str]) -> None:
            for name in names:
                self.alarms.set(name, 0)

        def on_alarm(self, name: str) -> None:
            self.archive[name] = self.users.pop(name)

        @query
        def user(self, name: str) -> User:
            return self.users[name]

        @query
        def archived(self) -> dict[str, User]:
            return dict(self.archive)
"""
OLD = load(
    """
    class User(BaseModel):
        visits: int = 0
        plan: Literal["free"] = "free"
    """,
    DESK,
)
NEW = load(
    """
    class User(BaseModel):
        visits: int = 0
        plan: Literal["free", "paid"] = "free"
        nick: str = ""
    """,
    DESK,
)


async def lead(cluster, node_id):
    leader = await cluster.wait_for_leader()
    if leader.id != node_id:
        await leader.raft.transfer_leader(node_id)
    await cluster.settle()
    return cluster[node_id].raft


async def archived(raft, name):
    async for users in raft.watch(NEW.Desk.archived):
        if name in users:
            return users


async def test_an_older_leader_keeps_what_it_does_not_know(tmp_path):
    async with Cluster(lambda node_id: OLD.Desk() if node_id == 1 else NEW.Desk(), tmp_path) as cluster:
        new = await lead(cluster, 2)
        for name, user in {"ann": NEW.User(nick="A"), "bob": NEW.User(plan="paid"), "cy": NEW.User()}.items():
            await new.call(NEW.Desk.add, name, user)
        old = await lead(cluster, 1)

        await old.call(OLD.Desk.visit, "ann")
        for method, *arguments in [(OLD.Desk.add, "ann", OLD.User()), (OLD.Desk.visit, "bob"), (OLD.Desk.user, "bob")]:
            with pytest.raises(Refused, match=r"User\.nick|plan holds the value 'paid'") as raised:
                await old.call(method, *arguments)
            error = raised.value
            assert (error.code, error.retryable, error.committed) == ("raftify.unknown_value", True, False)

        await old.call(OLD.Desk.expire, ["ann", "cy"])
        assert list(await archived(new, "cy")) == ["cy"]

        await lead(cluster, 2)
        assert (await archived(new, "ann"))["ann"] == NEW.User(visits=1, nick="A")
