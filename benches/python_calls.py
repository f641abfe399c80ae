"""Counts the Python calls of small operations on one node, and exits with 1 if a count misses its goal.

Python calls are most of the cost of these operations, and their number varies far less than the time.
"""

import asyncio
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from types import FrameType
from typing import Any

from builds import require_optimised_build
from cluster import DATA, START_TIMEOUT, free_ports

import raftify_ffi
from raftify_ffi import Config, Raft, dbapi, kit
from raftify_ffi._sql.client import attempts
from raftify_ffi._sql.node.pages import leader

ROUNDS = 100


class CallCounter:
    """Counts the calls of functions in the files under `path`, round by round."""

    def __init__(self, path: str = "") -> None:
        self._path = path
        self._calls = 0
        self._rounds: list[int] = []

    def profile(self, frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code.co_filename.startswith(self._path):
            self._calls += 1

    @contextmanager
    def round(self) -> Iterator[None]:
        self._calls = 0
        sys.setprofile(self.profile)
        try:
            yield
        finally:
            sys.setprofile(None)
        self._rounds.append(self._calls)

    def typical(self) -> int:
        """Returns the tenth percentile, because the node's timers add calls to some rounds."""
        return sorted(self._rounds)[len(self._rounds) // 10]


class RefusingStore:
    def apply(self, command: bytes) -> bytes:
        raise ValueError("refused")

    def snapshot(self) -> bytes:
        return b""

    def restore(self, snapshot: bytes) -> None:
        pass


def free_addr() -> str:
    return f"127.0.0.1:{free_ports(1)[0]}"


def config(name: str, **settings: Any) -> Config:
    return Config(log_dir=str(DATA / name), request_timeout=START_TIMEOUT, **settings)


async def dict_set() -> int:
    """Counts the package's functions, from the handle to the node's report of its size."""
    counter = CallCounter(str(Path(raftify_ffi.__file__).parent))
    node = Raft.build(1, free_addr(), kit.SharedState(), config("kit", state_quota="100MB"))
    async with node, kit.on(node) as shared:
        values = shared.dict("values")
        # Once the history is full, each write also discards a change.
        await values.update(dict.fromkeys(map(str, range(10_000)), 0))
        for number in range(ROUNDS):
            with counter.round():
                await values.set(f"new key {number}", number)
    return counter.typical()


async def refused_command(batch_size: int) -> float:
    counter = CallCounter()
    async with Raft.build(1, free_addr(), RefusingStore(), config(f"refusals-{batch_size}")) as node:
        for _ in range(10):
            with counter.round():
                await node.propose_many([b"command"] * batch_size, return_exceptions=True)
    return counter.typical() / batch_size


def sql_transaction() -> int:
    """Counts all functions in the threads of the client and the node."""
    counter = CallCounter()
    leader._LOOP_WAIT_S = attempts.HEARTBEAT_INTERVAL_S = 60  # a busy machine must take the same path
    threading.setprofile(counter.profile)
    addr = free_addr()
    with (
        Raft.build_blocking(1, addr, kit.SqliteStore(DATA / "data.db"), config("sql")),
        closing(dbapi.connect(f"raftify://{addr}?timeout={START_TIMEOUT}", isolation_level=None)) as db,
    ):
        db.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY, n); INSERT INTO t VALUES (1, 0)")
        for _ in range(ROUNDS):
            with counter.round():
                db.execute("BEGIN IMMEDIATE")
                for _ in range(4):
                    db.execute("UPDATE t SET n = n + 1 WHERE id = ?", [1])
                db.execute("COMMIT")
    threading.setprofile(None)
    return counter.typical()


def main() -> None:
    DATA.mkdir(parents=True)
    # The cost of a refusal must not grow with the size of its batch.
    refusal_goal = 2 * asyncio.run(refused_command(50))
    rows = [
        ("`set` on a dict of the kit", asyncio.run(dict_set()), 110),
        ("A refused command in a batch of 1,000", asyncio.run(refused_command(1000)), refusal_goal),
        ("An SQL transaction of four statements", sql_transaction(), 1500),
    ]
    print("| Operation | Python calls | Goal |\n|---|---|---|")
    for operation, calls, goal in rows:
        print(f"| {operation} | {calls:.0f} | {goal:.0f} |")
    if missed := [operation for operation, calls, goal in rows if calls > goal]:
        sys.exit(f"bench: over the goal: {'; '.join(missed)}")


if __name__ == "__main__":
    require_optimised_build()
    main()
