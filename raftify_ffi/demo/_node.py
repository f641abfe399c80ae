"""Runs one node of the demo in its own process:

    python -m raftify_ffi.demo._node 1 127.0.0.1:7001 127.0.0.1:8001 1=127.0.0.1:7001 2=127.0.0.1:7002 …

The arguments are the node's id, its advertised address, its listen address, and the members that
bootstrap the cluster. Omit the members for a node that joins later. The node stores its data under the
working directory.
"""

import asyncio
import json
import logging
import os
import sys
from typing import Annotated, Final

from msgspec import Meta

from raftify_ffi import Config, Datastore, Raft, RaftConfig, command

#: A follower waits at least this many seconds for the leader before it starts an election.
ELECTION_TIMEOUT_S: Final = 0.2
#: The interval between status reports, in seconds.
REPORT_INTERVAL_S: Final = 0.1


class Board(Datastore):
    """The replicated state: a write counter, and a message that the user can set."""

    writes: int = 0
    text: str = "Every node stores this message."

    @command
    def write(self) -> int:
        self.writes += 1
        return self.writes

    @command
    def say(self, text: Annotated[str, Meta(max_length=200)]) -> None:
        self.text = text


async def serve(node_id: int, addr: str, listen_addr: str, founders: dict[int, str]) -> None:
    """Runs the node, and reports its status and message on stdout as JSON lines. The node shuts down when
    that pipe closes, so it does not outlive the demo."""
    config = Config(
        log_dir=".",
        listen_addr=listen_addr,
        # Faster elections than the default. This timeout only suits a LAN or a single machine.
        raft_config=RaftConfig(election_timeout=ELECTION_TIMEOUT_S),
        hung_write=5.0,
        # Keep the log short. A node that falls far behind catches up from a snapshot.
        snapshot_entries=2000,
        trailing_entries=1000,
    )
    async with Raft.build(node_id, addr, Board(), config, founders or None) as raft:
        while not raft.is_finished():
            report = {"status": raft.status.to_dict(), "text": raft.store.text}
            try:
                os.write(sys.stdout.fileno(), json.dumps(report).encode() + b"\n")
            except BrokenPipeError:
                return
            await asyncio.sleep(REPORT_INTERVAL_S)
        await raft.wait()  # raises the error that stopped the node


def main(node_id: str, addr: str, listen_addr: str, *founders: str) -> None:
    # Leave the terminal's process group, so that Ctrl-C only reaches the parent process.
    os.setpgrp()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    members = dict(founder.split("=") for founder in founders)
    asyncio.run(serve(int(node_id), addr, listen_addr, {int(one): at for one, at in members.items()}))


if __name__ == "__main__":
    main(*sys.argv[1:])
