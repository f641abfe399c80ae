"""`send_message()`, which is kept for programs of earlier releases. A message is encoded as raft
encodes it, and checked like one from the network. `change_config()` takes messages too."""

import asyncio
from pathlib import Path

import pytest

import raftify_ffi as r
from raftify_ffi._raftify_py.eraftpb import encode_message
from support.harness import free_addrs, one_node
from support.polling import TIMEOUT

# The field numbers and wire types of eraftpb.Message, written out by hand.
ENCODED = [
    (r.Message(), b""),
    (r.Message(msg_type=r.MessageType.MsgHeartbeat, to=1, from_=2, term=300), b"\x08\x08\x10\x01\x18\x02\x20\xac\x02"),
    (r.Message(entries=[r.Entry(term=1, index=2, data=b"x")]), b"\x3a\x07\x10\x01\x18\x02\x22\x01x"),
    (r.Message(reject=True, context=b"c", priority=-1), b"\x50\x01\x62\x01c\x80\x01" + b"\xff" * 9 + b"\x01"),
    (
        r.Message(snapshot=r.Snapshot(b"s", r.SnapshotMetadata(r.ConfState(voters=[1, 2]), index=5, term=3))),
        b"\x4a\x0f\x0a\x01s\x12\x0a\x0a\x04\x0a\x02\x01\x02\x10\x05\x18\x03",
    ),
]


@pytest.mark.parametrize(("message", "expected"), ENCODED)
def test_a_message_is_encoded_as_raft_reads_it(message: r.Message, expected: bytes) -> None:
    assert encode_message(message) == expected


class Store:
    def apply(self, command: bytes) -> bytes:
        return command

    def snapshot(self) -> bytes:
        return b""

    def restore(self, state: bytes) -> None:
        pass


def test_messages_that_cannot_be_are_dropped_and_the_node_serves_on(tmp_path: Path) -> None:
    async def main() -> None:
        config = r.Config(log_dir=str(tmp_path))
        async with r.Raft.build(1, "127.0.0.1:0", Store(), config) as raft:
            await raft.propose(b"before")
            term = raft.status.term
            node = raft.get_raft_node()
            for message in (
                r.Message(msg_type=r.MessageType.MsgHeartbeat, to=1, from_=9, term=2**64 - 1, commit=10**12),
                r.Message(msg_type=r.MessageType.MsgPropose, to=1, from_=1, term=term),
                r.Message(msg_type=r.MessageType.MsgAppendResponse, to=1, from_=9, term=term, index=10**12),
            ):
                node.prepare_message(message)
                await node.send_message()
                async with r.RaftServiceClient.connect(raft.addr) as client:
                    client.prepare_message(message)
                    await client.send_message()
            assert await raft.propose(b"after") == b"after"
            assert raft.status.term == term

    asyncio.run(main())


@pytest.mark.parametrize("through", ["node", "client"])
async def test_a_prepared_message_changes_the_members(tmp_path: Path, through: str) -> None:
    (addr,) = free_addrs(1)
    async with one_node(tmp_path, Store()) as raft, r.RaftServiceClient.connect(raft.addr) as client:
        handle = client if through == "client" else raft.get_raft_node()
        handle.prepare_change_config(
            r.ConfChangeRequest([r.ConfChangeSingle(2, r.ConfChangeType.AddLearnerNode)], [addr])
        )
        await handle.change_config(timeout=TIMEOUT)
        await raft.read(timeout=TIMEOUT)
        assert (raft.status.learners, raft.status.peers[2].addr) == ((2,), addr)
        with pytest.raises(r.InvalidArgument, match="prepare_change_config"):
            await handle.change_config()
        await handle.change_config(
            r.ConfChangeV2([r.ConfChangeSingle(2, r.ConfChangeType.RemoveNode)]), timeout=TIMEOUT
        )
        await raft.read(timeout=TIMEOUT)
        assert raft.status.learners == ()
