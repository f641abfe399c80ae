"""A class whose command a deployment can change through the environment. As a program, this runs its node."""

import asyncio
import json
import os
import signal
import sys
import time

from raftify_ffi import Config, Replicated, command, query, run

#: The fingerprint of the code includes this constant, but not `HIDDEN_FEE`, which the command reads at run time.
FEE = int(os.environ.get("FEE", "0"))


class Bank(Replicated):
    #: The position and the fee of each withdrawal, by its number.
    receipts: dict[int, tuple[int, int]]
    #: It makes snapshots slow.
    ballast: dict[int, list[int]]

    def __init__(self) -> None:
        self.receipts = {}
        self.ballast = {}

    @command
    def withdraw(self, number: int, seconds: float, note: bytes) -> tuple[int, int]:
        time.sleep(seconds)
        self.receipts[number] = len(self.receipts), FEE + int(os.environ.get("HIDDEN_FEE", "0"))
        return self.receipts[number]

    @command
    def add_ballast(self, count: int) -> None:
        self.ballast = {key: [key] for key in range(count)}

    @query
    def all_receipts(self) -> dict[int, tuple[int, int]]:
        return self.receipts


async def main(raft):
    """Prints this node's receipts at SIGUSR1, and leaves the cluster at SIGUSR2."""
    signals = asyncio.Queue()
    for number in (signal.SIGUSR1, signal.SIGUSR2):
        asyncio.get_running_loop().add_signal_handler(number, signals.put_nowait, number)
    print("serving", flush=True)
    while await signals.get() == signal.SIGUSR1:
        print("receipts", json.dumps(await raft.call(Bank.all_receipts)), flush=True)
    await raft.leave()
    print("left the cluster", flush=True)


if __name__ == "__main__":
    node_id, peers, settings = map(json.loads, sys.argv[1:])
    nodes = {int(one): addr for one, addr in peers.items()}
    run(Bank(), nodes=nodes, node_id=node_id, config=Config.from_dict(settings), main=main)
