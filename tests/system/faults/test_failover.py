"""A killed leader is replaced without an election timeout (S31, fast failover).

The election timeout is ten minutes, so nothing that waits for it, or for a multiple of it, can pass.
"""

import asyncio
from pathlib import Path

import pytest

from raftify_ffi import RaftServiceClient, TlsConfig
from support.harness import ProcessCluster, script
from support.infrastructure.certificates import Authority
from support.polling import TIMEOUT


def without_election_timer(directory: Path, size: int, tls: TlsConfig | None = None) -> ProcessCluster:
    """The harness starts the first election."""
    files = tls and {name: str(getattr(tls, name)) for name in ("cert", "key", "ca")}
    program = script("failover_node.py", tick_interval=1, raft={"election_tick": 600}, tls=files)
    return ProcessCluster(directory, program, size, tls=tls)


@pytest.mark.parametrize(("size", "secure"), [(3, False), (5, True)])
async def test_each_command_is_applied_once_while_leaders_are_killed(tmp_path: Path, size: int, secure: bool) -> None:
    tls = Authority(tmp_path / "tls").issue("node") if secure else None
    with without_election_timer(tmp_path, size, tls) as nodes:
        leader = await asyncio.to_thread(nodes.leader)
        counts: list[int] = []
        # This client knows only the first leader's address.
        async with RaftServiceClient.connect(leader.addr, tls=tls, session=True) as client:

            async def write(count: int) -> None:
                for _ in range(count):
                    counts.append(int(await client.propose(b"", timeout=TIMEOUT)))

            await write(1)
            for _ in range(size // 2):
                writers = asyncio.gather(*(write(20) for _ in range(8)))
                await write(3)
                leader.kill(settle=False)
                await writers
                await write(1)
                leader = await asyncio.to_thread(nodes.leader)
        assert sorted(counts) == list(range(1, len(counts) + 1))


def test_calls_on_followers_and_blocking_clients_follow_the_new_leader(tmp_path: Path) -> None:
    with without_election_timer(tmp_path, 3) as nodes, nodes.connect(session=True) as client:
        leader = nodes.leader()
        term = leader.status().term
        assert client.propose(b"", timeout=TIMEOUT) == b"1"
        followers = [node.process for node in nodes.followers()]
        # The paused leader never reads what the followers send it next.
        leader.pause(settle=False)
        for follower in followers:
            follower.send_line("call")
            follower.wait_for_line("sent")
        leader.kill(settle=False)
        applied = 1
        for follower in followers:
            outcome = follower.wait_for_line("proposal:")
            # The command is not in a session, so the node retries it only if it had not left the process yet.
            assert outcome.endswith(("LeadershipLost, committed=None", "applied")), outcome
            applied += outcome.endswith("applied")
            assert int(follower.wait_for_line("read:").split()[-1]) >= 1
        assert int(client.propose(b"", timeout=TIMEOUT)) == applied + 1
        assert nodes.leader().status().term > term
