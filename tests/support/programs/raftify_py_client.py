"""A client program of raftify-py 0.1.67, which is not moved to this library.

raftify_py_client.py ADDRESS COMMAND
"""

import asyncio
import json
import os
import sys

from raftify import Peers, RaftServiceClient


async def main(addr: str, command: str) -> None:
    client = await RaftServiceClient.build(addr)
    await client.propose(command.encode())
    await client.leave_joint()
    peers, node = json.loads(await client.get_peers()), json.loads(await client.debug_node())
    print(json.dumps({"peers": peers, "node": node}), flush=True)
    for refused in (client.propose(b"raise"), client.set_peers(Peers({}))):
        try:
            await refused
        except BaseException as error:
            print(type(error).__name__, flush=True)
    # raftify-py may crash where Python ends while its threads run.
    os._exit(0)


asyncio.run(main(*sys.argv[1:]))
