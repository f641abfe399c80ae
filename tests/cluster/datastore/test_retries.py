"""A datastore's command may run more than once, but takes effect once."""

import asyncio
from uuid import uuid4

import pytest

from raftify_ffi import Datastore, RaftServiceClient, Table, command
from support.polling import TIMEOUT, until

#: The id that each run of the command has drawn, on any node.
drawn: list[str] = []


class Desk(Datastore):
    users: Table[str, str]
    signups: int = 0

    @command
    def sign_up(self, name: str) -> str:
        user_id = uuid4().hex
        drawn.append(user_id)
        self.users[user_id] = name
        self.signups += 1
        return user_id


@pytest.mark.deep
async def test_a_command_whose_leader_is_lost_before_the_commit_runs_twice_and_takes_effect_once(raft_cluster, failure):
    cluster = await raft_cluster(Desk)
    leader, followers = cluster.leader, cluster.followers
    addrs = [node.raft.addr for node in (leader, *followers)]
    async with RaftServiceClient.connect(*addrs) as client:
        ann = await client.call(Desk.sign_up, "ann")
        drawn.clear()

        for node in followers:
            await node.kill(settle=False)
        last_index = leader.raft.status.last_index
        call = asyncio.create_task(client.within(TIMEOUT).call(Desk.sign_up, "bob"))
        await until(lambda: drawn and leader.raft.status.last_index > last_index)
        assert not call.done()
        assert dict(leader.store.users) == {ann: "ann"}

        await failure.fail(leader)
        for node in followers:
            await node.start(settle=False)
        bob = await call

    await failure.restart(leader)  # the entry of the first run must not return with it
    await cluster.wait_settled()

    assert drawn[1:] == [bob]
    for node in cluster.nodes:
        assert (dict(node.store.users), node.store.signups) == ({ann: "ann", bob: "bob"}, 2)
