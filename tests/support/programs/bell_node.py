"""A node whose class has a marked `on_alarm`. It stops gracefully on SIGTERM.

bell_node.py ID PEERS SETTINGS CLASS_VERSION
"""

import json
import sys
from dataclasses import dataclass

from raftify_ffi import Config, Replicated, Timed, command, query, run


@dataclass
class Size:
    metres: int = 0


class Rope(Replicated):
    metres: int = 7

    @query
    def size(self) -> Size:
        return Size(self.metres)


def bell_class(version: int) -> type[Timed]:
    class Bell(Timed, version=version):
        rope: Rope
        rung: int = 0

        def __init__(self) -> None:
            super().__init__()
            self.rope = Rope()

        @command(changed=version if version > 1 else None)
        def on_alarm(self, name: str) -> None:
            self.rung += 1

        @query
        def count(self) -> int:
            return self.rung

    return Bell


if __name__ == "__main__":
    peers = {int(number): addr for number, addr in json.loads(sys.argv[2]).items()}
    config = Config.from_dict(json.loads(sys.argv[3]))
    run(bell_class(int(sys.argv[4]))(), nodes=peers, node_id=int(sys.argv[1]), config=config)
