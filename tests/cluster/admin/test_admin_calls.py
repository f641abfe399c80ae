"""The library's calls for admins on running nodes, built by hand as docs/reference/call-format.md describes them."""

import asyncio
from collections import Counter
from dataclasses import dataclass
from typing import Annotated

import pytest
from msgspec import msgpack

from raftify_ffi import (
    ApplyError,
    Datastore,
    QuotaExceeded,
    RaftServiceClient,
    Refused,
    Table,
    Unique,
    UniqueViolation,
    command,
    query,
)
from support.harness import nodes_in_one_loop, one_node
from support.polling import TIMEOUT, until

PREFIX = b"\xc1raftifyadmin"


@dataclass
class User:
    email: str
    visits: int = 0


class Desk(Datastore):
    users: Annotated[Table[str, User], Unique("email")]

    @command
    def visit(self, name: str) -> None:
        self.users[name].visits += 1

    @query
    def user(self, name: str) -> User | None:
        return self.users.get(name)


def call(name, **arguments):
    return PREFIX + msgpack.encode({"call": name, **arguments})


def set_user(name, email):
    return call("set", table="users", key=name.encode(), row=msgpack.encode({"email": email}))


async def test_a_repair_through_a_follower_reaches_every_node_and_its_watches(tmp_path):
    async with nodes_in_one_loop(tmp_path, 3, Desk) as rafts:
        follower = next(raft for raft in rafts if raft.status.leader_id != raft.node_id)
        await follower.wait_for(ready=True, timeout=TIMEOUT)
        async with RaftServiceClient.connect(follower.addr, session=True) as client:
            users = aiter(follower.watch(Desk.user, "ann"))
            pages = aiter(client.watch(call("scan_index", table="users", fields=["email"])))
            assert await anext(users) is None
            assert msgpack.decode(await anext(pages)) == {"rows": [], "cursor": None}

            await client.propose(set_user("ann", "a"))
            assert await anext(users) == User("a")
            assert msgpack.decode(await anext(pages))["rows"] == [[b"ann", msgpack.encode(User("a"))]]
            with pytest.raises(UniqueViolation):
                await client.propose(set_user("bob", "a"))

            merge = call("merge", table="users", key=b"ann", fields={"email": msgpack.encode("b")})
            visits = [client.call(Desk.visit, "ann") for _ in range(20)]
            await asyncio.gather(*visits[:10], client.propose(merge), *visits[10:])
            await until(lambda: all(dict(raft.store.users) == {"ann": User("b", 20)} for raft in rafts))


async def test_a_query_within_a_wrapper_is_not_answered(tmp_path):
    async with one_node(tmp_path, Desk()) as raft, RaftServiceClient.connect(raft.addr) as client:
        await raft.wait_for(ready=True, timeout=TIMEOUT)
        await client.propose(set_user("ann", "secret"))
        get = call("get", table="users", key=b"ann")
        assert b"secret" in await client.query(get)

        for inner in (get, get.removeprefix(PREFIX), msgpack.encode(get)):
            with_state_id = b"\x94" + msgpack.encode(["raftify", 1, "with_state_id"])[1:]
            expecting = b"\x94" + msgpack.encode(["raftify", 1, "expecting"])[1:] + b"\x92\x90"
            for wrapper in (with_state_id, expecting, with_state_id + expecting, b"\xc1headroom\1", b"\xc1raftify"):
                with pytest.raises(Refused) as raised:
                    await client.query(wrapper + inner)
                assert raised.value.code == "raftify.wrong_call"

        with pytest.raises(ApplyError, match="no such query for admins"):
            await client.query(call("delete", table="users", key=b"ann"))
        assert "ann" in raft.store.users


async def test_an_import_stops_at_the_quota_and_a_delete_still_works(tmp_path):
    def upsert(number):
        row = msgpack.encode({"email": str(number) * 20_000})
        return call("upsert", table="users", rows=[(b"%d" % number, row)])

    async with one_node(tmp_path, Desk(), state_quota=1 << 20) as raft, RaftServiceClient.connect(raft.addr) as client:
        await raft.wait_for(ready=True, timeout=TIMEOUT)
        with pytest.raises(QuotaExceeded):
            for number in range(100):
                await client.propose(upsert(number))
        assert 0 < len(raft.store.users) == number
        await client.propose(call("delete", table="users", key=b"0"))
        assert "0" not in raft.store.users


@pytest.mark.deep
async def test_each_write_takes_effect_once_across_a_failover(raft_cluster, failure):
    cluster = await raft_cluster(Desk)
    leader, followers = cluster.leader, cluster.followers
    replaced = []

    async def write(client, emails):
        for email in emails:
            change = msgpack.decode(await client.propose(set_user("ann", email), timeout=TIMEOUT))
            replaced.append(change["before"] and msgpack.decode(change["before"])["email"])

    emails = [str(number) for number in range(400)]
    async with RaftServiceClient.connect(*(node.raft.addr for node in (leader, *followers)), session=True) as client:
        await client.call(Desk.user, "ann")
        writers = asyncio.gather(*(write(client, emails[start::20]) for start in range(20)))
        await until(lambda: replaced)
        await failure.fail(leader)
        await writers
        last = await client.call(Desk.user, "ann")

    # A write that was applied twice would have been replaced twice.
    assert Counter([*replaced, last.email]) == Counter([None, *emails])
