"""A client that is given the address of one member finds the others by itself."""

from pathlib import Path

import pytest

from raftify_ffi import RaftError, RaftServiceClient
from support.faults.driven_nodes import cluster_of
from support.plugins.deadlines import times_out
from support.plugins.leader_failures import Failure

#: The tests would end long before this deadline.
LONG = 3600.0


@pytest.mark.parametrize("leads", [True, False], ids=["leader", "follower"])
async def test_a_client_goes_on_without_the_one_member_that_it_was_told_of(
    tmp_path: Path, failure: Failure, leads: bool
) -> None:
    async with cluster_of(tmp_path) as cluster:
        member = await cluster.leader() if leads else (await cluster.followers())[0]
        async with RaftServiceClient.connect(member.addr, session=True) as client:
            first = int(await client.propose(b"before", timeout=LONG))
            failure.fail_process(member.process)
            assert int(await client.propose(b"after", timeout=LONG)) > first
            if leads:
                # The client has left that member. Where it did not have to, because commands go to the leader anyway,
                # the status is still that of the member which the program has named.
                assert (await client.status(timeout=LONG)).node_id != member.node_id


async def test_a_status_without_an_answer_names_the_members_that_are_asked(tmp_path: Path, failure: Failure) -> None:
    async with cluster_of(tmp_path) as cluster:
        member = (await cluster.followers())[0]
        async with RaftServiceClient.connect(member.addr) as client:
            assert (await client.status(timeout=LONG)).node_id == member.node_id
            failure.fail_process(member.process)
            for ask in (client.status, client.get_peers):
                advice = rf"it was created with \({member.addr}\), so add more"
                await times_out(lambda timeout, ask=ask: ask(timeout=timeout), RaftError, advice, first=1.0)
