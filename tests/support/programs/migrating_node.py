"""A node whose `upgrade` waits while the file `hold` exists, and then does what its argument says.

Usage: migrating_node.py ID PEERS SETTINGS old|lean|greedy|failing [MEMORY_MIB]
"""

import json
import os
import resource
import sys
import time

from raftify_ffi import Config, Replicated, Table, command, query, run

GREEDY_BYTES = 1 << 30


class Old(Replicated, name="Wiki"):
    pages: Table[int, str]

    def __init__(self) -> None:
        self.pages = Table()

    @command
    def add(self, text: str) -> None:
        self.pages[len(self.pages)] = text

    @query
    def first(self) -> str:
        return self.pages[0]


def lean(self: Old, old: Old) -> None:
    print("upgrading", flush=True)
    while os.path.exists("hold"):
        time.sleep(0.01)
    self.pages[0] = old.pages[0].upper()


def greedy(self: Old, old: Old) -> None:
    lean(self, old)
    bytes(GREEDY_BYTES)


def failing(self: Old, old: Old) -> None:
    lean(self, old)
    raise ValueError("a bad page")


if __name__ == "__main__":
    node_id, peers, settings, release, *memory = sys.argv[1:]
    for mebibytes in memory:
        resource.setrlimit(resource.RLIMIT_DATA, (int(mebibytes) << 20,) * 2)

    class Wiki(Old, version=2, before=Old):
        upgrade = {"greedy": greedy, "failing": failing}.get(release, lean)

    nodes = {int(number): addr for number, addr in json.loads(peers).items()}
    config = Config.from_dict(json.loads(settings))
    run(Old() if release == "old" else Wiki(), nodes=nodes, node_id=int(node_id), config=config)
