"""A web service whose processes share a dict. Start each with `python web_service.py ID`, where ID is 1, 2 or 3.

    curl -X PUT http://127.0.0.1:8001/colour -d blue
    curl http://127.0.0.1:8002/colour

Each process is a node of the cluster, and uses the datastore from `batteries.py`.
"""

import sys

from aiohttp import web
from batteries import NODES, Batteries

from raftify_ffi import Config, Raft

node = int(sys.argv[1])
raft = Raft.build(node, NODES[node], Batteries(), Config(log_dir="logs/web_service"), NODES)


async def get(request: web.Request) -> web.Response:
    return web.json_response(await raft.call(Batteries.get, request.match_info["key"]))


async def put(request: web.Request) -> web.Response:
    await raft.call(Batteries.put, request.match_info["key"], await request.text())
    return web.Response()


app = web.Application()
app.on_startup.append(lambda _: raft.run())
app.on_cleanup.append(lambda _: raft.close())
app.add_routes([web.get("/{key}", get), web.put("/{key}", put)])
web.run_app(app, host="127.0.0.1", port=8000 + node)
