"""Runs a kit node with `HEADROOM_MB` of memory left: `restore_within_limit.py embedded|run|serve HEADROOM_MB ID ADDRS`."""

import asyncio
import resource
import sys
from pathlib import Path

from raftify_ffi import Config, Raft, kit, run
from raftify_ffi._apply.snapshotter import Snapshotter
from raftify_ffi.cli import main

form, headroom_mb, node_id, *addrs = sys.argv[1:]
nodes, config, restore = dict(enumerate(addrs, 1)), Config(log_dir="logs"), Snapshotter.restore


async def limited_restore(self, request):
    used_kb = next(line for line in Path("/proc/self/status").read_text().splitlines() if "VmData" in line).split()[1]
    resource.setrlimit(resource.RLIMIT_DATA, ((int(used_kb) << 10) + (int(headroom_mb) << 20), -1))
    await restore(self, request)


async def embedded():
    async with Raft.build(int(node_id), nodes[int(node_id)], kit.SharedState(), config, peers=nodes) as raft:
        await raft.wait()


Snapshotter.restore = limited_restore
if form == "embedded":
    asyncio.run(embedded())
elif form == "run":
    run(kit.SharedState(), nodes=nodes, node_id=int(node_id), config=config)
else:
    sys.argv[1:] = ["serve", "--id", node_id, "--peers", ",".join(f"{n}={addr}" for n, addr in nodes.items())]
    sys.exit(main())
