"""Client programs of raftify-py 0.1.67 get answers from the nodes of this library. `make
test-raftify-py` compiles raftify-py; where nobody has, these tests are skipped."""

import asyncio
import json
import logging
from pathlib import Path

import pytest

from support.harness import nodes_in_one_loop, wait_settled
from support.locations import PROGRAMS, ROOT

PYTHON = ROOT / "benches" / "out" / "peers" / "raftify" / "bin" / "python"
PROGRAM = PROGRAMS / "raftify_py_client.py"

pytestmark = [
    pytest.mark.deep,
    pytest.mark.skipif(not PYTHON.exists(), reason="make test-raftify-py compiles raftify-py"),
]


class Notes:
    """A store that keeps every command. `raise` is refused."""

    def __init__(self) -> None:
        self.notes: list[str] = []

    def apply(self, command: bytes) -> bytes:
        if command == b"raise":
            raise ValueError("this is no note")
        self.notes.append(command.decode())
        return b""

    def snapshot(self) -> bytes:
        return json.dumps(self.notes).encode()

    def restore(self, snapshot: bytes) -> None:
        self.notes = json.loads(snapshot)


@pytest.mark.parametrize("leads", [True, False], ids=["leader", "follower"])
async def test_a_client_program_of_raftify_py_proposes_and_looks(
    tmp_path: Path, leads: bool, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING)
    async with nodes_in_one_loop(tmp_path, 3, Notes) as rafts:
        leader = await wait_settled(rafts)
        asked = leader if leads else next(raft for raft in rafts if raft is not leader)
        program = await asyncio.create_subprocess_exec(
            str(PYTHON),
            str(PROGRAM),
            asked.status.addr,
            "hello",
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        out, err = (part.decode() for part in await program.communicate())
        assert program.returncode == 0, out + err
        seen, *refused = out.splitlines()
        said = json.loads(seen)
        await leader.read()
        assert leader.store.notes == ["hello"]
        assert said["peers"] == {
            str(raft.status.node_id): {"addr": raft.status.addr, "role": "Voter"} for raft in rafts
        }
        assert said["node"]["node_id"] == asked.status.node_id
        assert said["node"]["leader_id"] == leader.status.node_id
        assert said["node"]["storage"]["conf_state"]["voters"] == [1, 2, 3]
        # raftify-py raises the same whatever the reason is, and prints that.
        assert refused == ["RustPanic", "RustPanic"]
        assert "this is no note" in err
        assert "SetPeers is not supported: this node runs raftify_ffi" in err
        assert len([line for line in caplog.messages if "rejected a raftify-py caller" in line]) == 1
