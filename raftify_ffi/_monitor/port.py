"""The monitoring port of one node.

Invariants:

- Requests are answered on their own threads, so metrics and probes work while the node's event loop is blocked.
- No request changes anything, or needs a leader or another node.
- However many clients there are, the event loop has at most one pending task for each kind of request.
"""

import asyncio
import concurrent.futures
import json
import threading
import time
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any, Final

from .._ffi.logs import NodeLog
from .._model.store_kind import CLASS_PREFIX
from .._telemetry.metrics import CONTENT_TYPE
from .frame import frame
from .kit_metrics import READERS, kit_metrics
from .overview import Overview, read_overview
from .sql_metrics import sql_metrics
from .web import BASE_CSS, Handler, Server, listening_on
lazy from .._node.raft import Raft

_HERE: Final = Path(__file__).parent
_FILES: Final = {
    "/": _HERE / "page.html",
    "/page.css": _HERE / "page.css",
    "/page.js": _HERE / "page.js",
    "/base.css": BASE_CSS,
}
#: How long a request waits for the event loop.
_LOOP_TIMEOUT_S: Final = 2.0
#: How long `/readyz` waits for the node to become ready. Kubernetes gives a probe one second by default.
_READY_TIMEOUT_S: Final = 0.3
#: An overview is reused for this multiple of the time that it took to read, which bounds its share of the event loop.
_REUSE_FACTOR: Final = 50
_MAX_REUSE_S: Final = 10.0
_SHUTDOWN_POLL_S: Final = 0.2


class _OnLoop[T]:
    """Runs a coroutine function on the event loop for other threads. Concurrent callers share one run."""

    def __init__(self, loop: asyncio.AbstractEventLoop, work: Callable[[], Coroutine[Any, Any, T]]) -> None:
        self._loop, self._work = loop, work
        self._lock = threading.Lock()
        self._pending: concurrent.futures.Future[T] | None = None
        self._is_closed = False

    def result(self) -> T | None:
        """Returns the result, or None if the event loop is blocked or the port is closed."""
        with self._lock:
            if self._is_closed:
                return None
            if self._pending is None or self._pending.done():
                self._pending = asyncio.run_coroutine_threadsafe(self._work(), self._loop)
            pending = self._pending
        try:
            return pending.result(_LOOP_TIMEOUT_S)
        except TimeoutError, concurrent.futures.CancelledError:
            return None

    async def close(self) -> None:
        with self._lock:
            self._is_closed = True
        if self._pending is not None:
            await asyncio.wait([asyncio.wrap_future(self._pending)])


class MonitoringPort(Server):
    """Listens from its creation until `close`. Create it on the node's event loop, before the node starts."""

    def __init__(self, raft: Raft[Any], addr: str) -> None:
        with listening_on(addr) as (host, port):
            super().__init__(host, port, _Requests)
        self.url = f"http://{addr.rpartition(':')[0]}:{self.server_port}/"
        #: Restoring a large snapshot takes long, and a liveness probe must not interrupt it.
        self.is_starting = True
        self._raft = raft
        self._caller = raft._caller
        self._is_sql = raft._driver.is_sql
        self._is_class = raft._driver.store.kind.startswith(CLASS_PREFIX)
        loop = asyncio.get_running_loop()
        self._readiness = _OnLoop(loop, lambda: raft.readyz(timeout=_READY_TIMEOUT_S))
        self._overview = _OnLoop(loop, self._read_overview)
        self._reusable: tuple[float, Overview | None] = (0.0, None)
        self._has_warned = False
        threading.Thread(target=self.serve_forever, args=(_SHUTDOWN_POLL_S,), name="raftify-http", daemon=True).start()

    async def close(self) -> None:
        """Call it after the node has closed, so that waiting for the server's thread delays nothing."""
        self.shutdown()
        self.server_close()
        await self._readiness.close()
        await self._overview.close()

    def healthz(self) -> tuple[int, str]:
        return (200, "starting") if self.is_starting else self._raft.healthz()

    def readyz(self) -> tuple[int, str]:
        if self.is_starting:
            return 503, "starting"
        if (health := self.healthz())[0] != 200:
            return health
        if self._caller.is_closed:
            return 503, "shutting down"
        return self._readiness.result() or (503, "the node's event loop is blocked")

    def metrics(self) -> str:
        if self._is_sql:
            return self._raft.metrics() + sql_metrics(self._raft.node_id, self._raft.store)
        overview = self._current_overview()
        return self._raft.metrics() + kit_metrics(self._raft.node_id, overview or {}, time.time())

    def frame(self) -> dict[str, Any]:
        overview, node, status = self._current_overview(), self._caller.running, self._raft.status
        is_ready = node is not None and node.is_ready() and status.leader_id is not None
        disk = None if node is None else node.disk()
        return frame(status, disk, overview, is_ready, time.time(), is_sql=self._is_sql)

    def _current_overview(self) -> Overview | None:
        """Returns None while the state is unavailable. A node that is replaying its log would report the past."""
        if not self._is_class:
            return {}
        node = self._caller.running
        if node is None or not node.is_ready():
            return None
        until, overview = self._reusable
        return overview if time.monotonic() < until else self._overview.result()

    async def _read_overview(self) -> Overview | None:
        begun = time.thread_time()
        tasks = self._caller.node().tasks
        try:
            overview = await read_overview(self._state, READERS)
        except TimeoutError:
            return None
        except Exception as error:  # the other metrics matter most when something is wrong
            if not self._has_warned:
                self._has_warned = True
                NodeLog(self._raft.node_id).warning("cannot read the kit's metrics: %r", error)
            tasks.failed("kit_metrics", f"it cannot read the kit's metrics, so their alerts cannot fire: {error!r}")
            return None
        tasks.succeeded("kit_metrics")
        self._reusable = time.monotonic() + min(_MAX_REUSE_S, _REUSE_FACTOR * (time.thread_time() - begun)), overview
        return overview

    async def _state(self) -> Any:
        node = self._caller.running
        if node is None or node.applier is None or not await node.applier.scheduler.quiet(_LOOP_TIMEOUT_S):
            raise TimeoutError
        return self._caller.monitored_state()


class _Requests(Handler):
    server: MonitoringPort
    #: The seconds after which a silent client is disconnected.
    timeout = 10

    def do_GET(self) -> None:
        path = self.path.partition("?")[0]
        if path == "/metrics":
            self.answer(200, self.server.metrics().encode(), CONTENT_TYPE)
        elif path in ("/healthz", "/readyz"):
            code, text = self.server.healthz() if path == "/healthz" else self.server.readyz()
            self.answer(code, f"{text}\n".encode())
        elif path == "/page.json":
            self.answer(200, json.dumps(self.server.frame()).encode(), "application/json")
        elif path in _FILES:
            self.answer_with_file(_FILES[path])
        else:
            self.answer(404, b"not found; try /, /metrics, /healthz or /readyz\n")

    do_HEAD = do_GET
