"""`attach`: runs a node or a client in an application's lifespan."""

import asyncio
import logging
import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any, Final, NoReturn

from fastapi import APIRouter, FastAPI
from fastapi.responses import PlainTextResponse

from ... import Raft, RaftError, RaftServiceClient, Removed
from ..._util.cancel_scope import cancel_all
from ._event_streams import EventStreams
from ._responses import ErrorResponses, log

_PROBE_TIMEOUT_S: Final = 1.0

type Cluster = Raft[Any] | RaftServiceClient


def attach[C: Cluster](
    app: FastAPI,
    factory: Callable[[], C],
    *,
    main: Callable[[C], Awaitable[object]] | None = None,
    statuses: Mapping[str, int] | None = None,
) -> Callable[[], Awaitable[C]]:
    """Runs a node or a client for as long as the application, and returns a dependency that provides it.

    It adds the probes `/healthz` and `/readyz`, and turns the library's errors into responses. If the node fails or `main`
    raises, the process logs the reason and exits with status 1, so that its supervisor restarts it.

    On Ctrl-C or SIGTERM, it ends the `text/event-stream` responses to GET requests, so that a live page does not block
    the shutdown. The server still gets the signal.

    Args:
        app: The application. Its own lifespan starts earlier, and ends later.
        factory: Returns `Raft.build(…)` or `RaftServiceClient.connect(…)`. Each worker calls it when it starts.
        main: An async function for background work, such as jobs. A node calls it once it is ready.
        statuses: The HTTP status for each code of your own refusals. Only their messages are sent to callers.

    Example:
        ```python
        node = attach(app, lambda: Raft.build(1, NODES[1], Shop(), peers=NODES), statuses={"not_found": 404})

        @app.get("/orders/{number}")
        async def get_order(number: int, raft: Annotated[Raft[Shop], Depends(node)]) -> Order:
            return await raft.call(Shop.get, number)
        ```
    """
    if not callable(factory):
        raise TypeError(
            f"attach() takes a function that creates the node or the client, not a {type(factory).__name__}; write "
            "`lambda: Raft.build(…)` or `lambda: RaftServiceClient.connect(…)`"
        )
    if main is not None and not callable(main):
        raise TypeError(
            f"`main` of attach() takes an async function, not a {type(main).__name__}; pass it without calling it"
        )
    if RaftError in app.exception_handlers:
        raise ValueError(
            "the application already handles RaftError, and attach() would replace that handler; call attach() only "
            "once, and before you add your own. Open any other client in the application's lifespan"
        )

    responses = ErrorResponses(statuses or {})
    attachment = _Attachment(factory, main)
    app.add_middleware(attachment.streams.middleware)
    router = APIRouter(lifespan=attachment.lifespan, include_in_schema=False)
    router.get("/healthz")(attachment.healthz)
    router.get("/readyz")(attachment.readyz)
    app.include_router(router)
    app.exception_handler(RaftError)(responses.respond)
    return attachment.current


class _Attachment[C: Cluster]:
    def __init__(self, factory: Callable[[], C], main: Callable[[C], Awaitable[object]] | None) -> None:
        self._factory = factory
        self._main = main
        self._cluster: C | None = None
        self.streams = EventStreams()

    @asynccontextmanager
    async def lifespan(self, _: FastAPI) -> AsyncIterator[None]:
        """It does not wait for the cluster, so that the probes and Ctrl-C work meanwhile."""
        cluster = self._factory()
        if not isinstance(cluster, (Raft, RaftServiceClient)):
            raise TypeError(
                f"the function passed to attach() returned a {type(cluster).__name__}; return `Raft.build(…)` or "
                "`RaftServiceClient.connect(…)`"
            )

        async with cluster:
            self._cluster = cluster
            tasks = [asyncio.create_task(_watch_node(cluster)), asyncio.create_task(self._run_main(cluster))]
            try:
                with self.streams.ending_on_signals():
                    yield
            finally:
                await cancel_all(tasks)
                self._cluster = None

    async def _run_main(self, cluster: C) -> None:
        if self._main is None:
            return
        try:
            if isinstance(cluster, Raft):
                await cluster.wait_for(ready=True, timeout=None)
            await self._main(cluster)
        except Removed:
            pass  # `_watch_node` reports it
        except Exception:
            with suppress(RaftError):
                await cluster.close()  # a node hands over its leadership
            await _watch_node(cluster)  # its failure may be the cause
            log.exception("the function `main` has failed, so the process exits")
            _exit()

    async def current(self) -> C:
        if self._cluster is None:
            raise RuntimeError(
                "the application's lifespan is not running, so it has no node or client; call attach() on the outermost "
                "application, and in a test, write `with TestClient(app) as client:`"
            )
        return self._cluster

    async def healthz(self) -> PlainTextResponse:
        cluster = await self.current()
        status, text = cluster.healthz() if isinstance(cluster, Raft) else (200, "ok")
        return PlainTextResponse(text, status)

    async def readyz(self) -> PlainTextResponse:
        cluster = await self.current()
        status, text = await (cluster.readyz() if isinstance(cluster, Raft) else _readiness_of_client(cluster))
        return PlainTextResponse(text, status)


async def _readiness_of_client(client: RaftServiceClient) -> tuple[int, str]:
    try:
        status = await client.status(timeout=_PROBE_TIMEOUT_S)
    except RaftError as error:
        log.warning("the readiness probe has failed: %s", error)
        return 503, "no node has answered; for the cause, see the application's log"
    return (503, "the cluster has no leader") if status.leader_id is None else (200, "ok")


async def _watch_node(cluster: Cluster) -> None:
    """A node that has failed stays stopped. One that was removed would gain nothing from a restart."""
    if not isinstance(cluster, Raft):
        return
    try:
        await cluster.wait()
    except Removed:
        log.warning("node %d was removed from its cluster", cluster.node_id)
    except RaftError as error:
        log.error("node %d has failed, so the process exits: %s", cluster.node_id, error)
        _exit()


def _exit() -> NoReturn:
    """ASGI has no way to stop the server, and a supervisor takes SIGTERM for a clean exit."""
    logging.shutdown()
    with suppress(OSError, ValueError):
        sys.stdout.flush()
    os._exit(1)
