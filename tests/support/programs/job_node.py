"""A node with a leader-only job. Files in its directory control it.

job_node.py ID PEERS SETTINGS async|blocking

| While this file exists | The node |
|---|---|
| `job-ID` | Keeps a `leadership()` block open. An async one makes blocking calls, and prints `step` after each |
| `hang-ID` | Does not return from the job's current blocking call |
| `stall-ID` | Makes the same calls outside the block, if it is async |
| `slow-ID` | Takes as long for each command |
"""

import asyncio
import json
import os
import sys
import time

from raftify_ffi import Config, LeadershipLost, Raft, Timed, command, run

STEP_S = 0.1
POLL_INTERVAL_S = 0.02


def is_asked_to(what: str) -> bool:
    return os.path.exists(f"{what}-{sys.argv[1]}")


def blocking_call() -> None:
    time.sleep(STEP_S)
    while is_asked_to("hang"):
        time.sleep(POLL_INTERVAL_S)


class Letters(Timed):
    """On the leader, the library keeps a `leadership()` block of its own open for the alarms."""

    @command
    def remind(self) -> None:
        if is_asked_to("slow"):
            blocking_call()
        self.alarms.set("reminder", 3600.0)

    def on_alarm(self, name: str) -> None:
        pass


async def async_job(raft: Raft[Letters]) -> None:
    try:
        async with raft.leadership():
            print("job: started", flush=True)
            while is_asked_to("job"):
                blocking_call()
                print("job: step", flush=True)
                await asyncio.sleep(0)
    except LeadershipLost:
        print("job: cancelled", flush=True)
    else:
        print("job: finished", flush=True)


async def application(raft: Raft[Letters]) -> None:
    while True:
        if is_asked_to("job"):
            await async_job(raft)
        elif is_asked_to("stall"):
            blocking_call()
            await asyncio.sleep(0)
        else:
            await asyncio.sleep(POLL_INTERVAL_S)


def run_blocking(node_id: int, nodes: dict[int, str], config: Config) -> None:
    with Raft.build_blocking(node_id, nodes[node_id], Letters(), config, nodes) as raft:
        while not is_asked_to("job"):
            time.sleep(POLL_INTERVAL_S)
        try:
            with raft.leadership() as leadership:
                print("job: started", flush=True)
                leadership.wait_lost()
        except LeadershipLost:
            print("job: lost its leadership", flush=True)
        sys.stdin.read()


if __name__ == "__main__":
    own_id = int(sys.argv[1])
    peers = {int(node_id): addr for node_id, addr in json.loads(sys.argv[2]).items()}
    settings = Config.from_dict(json.loads(sys.argv[3]))
    if sys.argv[4] == "blocking":
        run_blocking(own_id, peers, settings)
    else:
        run(Letters(), nodes=peers, node_id=own_id, config=settings, main=application)
