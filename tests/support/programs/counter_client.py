"""Calls the README's counter from four threads until stdin ends, and prints each acknowledged count.

Its arguments are the nodes' addresses. It exits with an error if any call fails.
"""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from raftify_ffi import Datastore, command, connect_blocking


class Counter(Datastore):
    """The README's program starts a node when it is imported, so this repeats its interface."""

    value: int = 0

    @command
    def add(self, amount: int) -> int:
        raise NotImplementedError


stopping = threading.Event()


def count(client) -> None:
    while not stopping.wait(0.005):
        value = client.within(100).call(Counter.add, 1)
        print(f"count {value}\n", end="", flush=True)


with connect_blocking(*sys.argv[1:]) as client, ThreadPoolExecutor(4) as pool:
    writers = [pool.submit(count, client) for _ in range(4)]
    sys.stdin.read()
    stopping.set()
    for writer in writers:
        writer.result()
