"""The example's HTTP server: reads, writes, the cluster's status, and a page that shows it live.

It has no authentication, and `GET /put` modifies data, so bind it to localhost only.
"""

import asyncio
import json
import logging
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

from aiohttp import web
from cluster_file import WrongUse
from store import HashStore, SetCommand

from raftify_ffi import ApplyError, InvalidConfig, Raft, RaftError, RaftServiceClient, RaftTimeout

PAGE = Path(__file__).resolve().parent / "page.html"
#: Seconds between polls of the other nodes while the page is open.
REFRESH = 0.5
#: The parts of a node's status that callers get. Others may hold the text of an error.
PUBLIC_STATUS = (
    *("node_id", "addr", "role", "term", "leader_id", "voters", "learners"),
    *("last_index", "commit_index", "applied_index", "snapshot_index"),
)
#: The text of an error can quote stored values and name files, so callers get these instead.
MESSAGES = {
    400: "The request has an invalid value.",
    500: "Internal Server Error",
    503: "The service is unavailable. Try again later.",
    504: "The request may or may not have taken effect.",
}

log = logging.getLogger("web")


class ClusterView:
    """The status of every member. It is fetched on demand and cached, so all open pages share one poll."""

    def __init__(self, raft: Raft[HashStore], clients: AsyncExitStack) -> None:
        self._raft = raft
        self._clients = clients
        self._by_addr: dict[str, RaftServiceClient] = {}
        self._lock = asyncio.Lock()
        self._taken_at = 0.0
        self._nodes: list[dict[str, Any]] = []

    async def nodes(self) -> list[dict[str, Any]]:
        async with self._lock:
            if time.monotonic() - self._taken_at >= REFRESH * 0.8:
                own = self._raft.status
                others = [(id_, peer.addr) for id_, peer in own.peers.items() if id_ != own.node_id]
                answers = await asyncio.gather(*(self._ask(id_, addr) for id_, addr in others))
                nodes = [public_status(own.to_dict()), *answers]
                self._nodes = sorted(nodes, key=lambda node: int(node["node_id"]))
                self._taken_at = time.monotonic()
            return self._nodes

    async def _ask(self, node_id: int, addr: str) -> dict[str, Any]:
        try:
            client = self._by_addr.get(addr)
            if client is None:
                client = self._by_addr[addr] = await self._clients.enter_async_context(RaftServiceClient.connect(addr))
            return public_status(json.loads(await client.debug_node(timeout=1.0)))
        except RaftError:
            return {"node_id": node_id, "addr": addr, "role": "unreachable", "error": "does not answer"}


def public_status(status: dict[str, Any]) -> dict[str, Any]:
    public = {name: status.get(name) for name in PUBLIC_STATUS}
    if status.get("error"):
        public["error"] = "has a problem; run raftify_cli status"
    return public


@web.middleware
async def from_this_page_alone(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """CSRF protection: rejects cross-origin browser requests to every path except `/`."""
    came_from = request.headers.get("Sec-Fetch-Site", "none")
    _, _, origin = request.headers.get("Origin", f"://{request.host}").partition("://")
    foreign = came_from not in ("none", "same-origin") or origin != request.host
    if foreign and request.path != "/":
        raise web.HTTPForbidden(text="this is for the cluster's own page and for programs, not for other pages\n")
    return await handler(request)


@web.middleware
async def errors_as_json(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Maps a RaftError to an HTTP status: 400 if rejected, 503 if safe to retry, 504 for other timeouts, else 500."""
    try:
        return await handler(request)
    except RaftError as error:
        if isinstance(error, (ApplyError, InvalidConfig)):
            status = 400
        elif error.retryable:
            status = 503
        else:
            status = 504 if isinstance(error, RaftTimeout) else 500
        log.warning("a request got status %d: %r", status, error)
        body = {
            "error": type(error).__name__,
            "message": MESSAGES[status],
            "committed": error.committed,
            "retryable": error.retryable,
        }
        return web.json_response(body, status=status)


class Handlers:
    def __init__(self, raft: Raft[HashStore], store: HashStore, view: ClusterView, stop: asyncio.Event) -> None:
        self.raft = raft
        self.store = store
        self.view = view
        self.stop = stop

    def routes(self) -> list[web.RouteDef]:
        return [
            web.get("/", self.page),
            web.get("/events", self.events),
            web.get("/get/{key}", self.get),
            web.get("/put/{key}/{value}", self.put),
            web.get("/store/{key}", self.get),
            web.put("/store/{key}", self.put),
            web.put("/store/{key}/{value}", self.put),
            web.get("/leader", self.leader),
            web.get("/size", self.size),
            web.get("/peers", self.peers),
            web.get("/debug", self.debug),
            web.post("/snapshot", self.snapshot),
            web.post("/leave", self.leave),
            web.post("/transfer_leader/{id:[0-9]+}", self.transfer_leader),
        ]

    async def get(self, request: web.Request) -> web.Response:
        """A linearizable read: waits until this node has applied every write acknowledged before the request."""
        key = request.match_info["key"]
        value = await self.raft.read(lambda store: store.get(key))
        if value is None:
            raise web.HTTPNotFound(text=f"{key} is not set\n")
        return web.Response(text=value)

    async def put(self, request: web.Request) -> web.Response:
        value = request.match_info.get("value")
        if value is None:
            try:
                value = await request.text()
            except (UnicodeDecodeError, LookupError) as error:
                raise web.HTTPBadRequest(text="the value is not valid text in its charset\n") from error
        await self.raft.propose(SetCommand(request.match_info["key"], value).encode())
        return web.Response(text="OK")

    async def leader(self, _: web.Request) -> web.Response:
        return web.Response(text=str(self.raft.status.leader_id or 0))

    async def size(self, _: web.Request) -> web.Response:
        status = self.raft.status
        return web.Response(text=str(len(status.voters) + len(status.learners)))

    async def peers(self, _: web.Request) -> web.Response:
        status = self.raft.status
        addrs = {status.node_id: status.addr, **{id_: peer.addr for id_, peer in status.peers.items()}}
        return web.json_response({str(id_): addrs[id_] for id_ in sorted(addrs)})

    async def debug(self, _: web.Request) -> web.Response:
        return web.json_response({**public_status(self.raft.status.to_dict()), "keys": len(self.store)})

    async def snapshot(self, _: web.Request) -> web.Response:
        info = await self.raft.snapshot()
        return web.json_response({"index": info.index, "term": info.term, "size": info.size})

    async def leave(self, _: web.Request) -> web.Response:
        """Removes this node from the cluster permanently, and exits the process."""
        await self.raft.leave()
        # Delay the shutdown so that the response is sent first.
        asyncio.get_running_loop().call_later(0.2, self.stop.set)
        return web.Response(text="OK")

    async def transfer_leader(self, request: web.Request) -> web.Response:
        await self.raft.transfer_leader(int(request.match_info["id"]))
        return web.Response(text="OK")

    async def page(self, _: web.Request) -> web.FileResponse:
        return web.FileResponse(PAGE, headers={"Cache-Control": "no-store"})

    async def events(self, request: web.Request) -> web.StreamResponse:
        """Server-sent events: the whole view, twice a second, as long as the page is open."""
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream", "Cache-Control": "no-store"})
        await response.prepare(request)
        while not self.stop.is_set():
            body = {"served_by": self.raft.status.node_id, "keys": len(self.store), "nodes": await self.view.nodes()}
            try:
                await response.write(b"data: " + json.dumps(body).encode() + b"\n\n")
            except ConnectionError:
                break
            await asyncio.sleep(REFRESH)
        return response


@asynccontextmanager
async def serve_web(
    raft: Raft[HashStore], store: HashStore, address: str | None, stop: asyncio.Event
) -> AsyncIterator[None]:
    """Runs the HTTP server on the current event loop until the context exits."""
    if address is None:
        yield
        return
    host, _, port = address.rpartition(":")
    async with AsyncExitStack() as clients:
        app = web.Application(middlewares=[from_this_page_alone, errors_as_json])
        app.add_routes(Handlers(raft, store, ClusterView(raft, clients), stop).routes())
        runner = web.AppRunner(app, access_log=None, shutdown_timeout=1.0)
        await runner.setup()
        try:
            try:
                await web.TCPSite(runner, host or "127.0.0.1", int(port)).start()
            except (OSError, OverflowError, ValueError) as error:
                reason = getattr(error, "strerror", None) or error
                raise WrongUse(
                    f"the web server cannot listen on {address}: {reason}; give --web-server another HOST:PORT"
                ) from error
            yield
        finally:
            await runner.cleanup()
