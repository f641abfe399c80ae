"""An open event stream does not block the shutdown of a FastAPI service."""

import asyncio
import signal

import pytest

from raftify_ffi import RaftServiceClient
from support.harness import free_addrs
from support.polling import TIMEOUT, until

fastapi = pytest.importorskip("fastapi")
sse = pytest.importorskip("fastapi.sse")
attach = pytest.importorskip("raftify_ffi.contrib.fastapi").attach


@pytest.fixture(params=[signal.SIGINT, signal.SIGTERM], ids=lambda number: number.name)
def stop(request):
    """Handles a signal as a server does, and returns a function that raises it."""
    received = []

    def handler(number, _):
        received.append(number)

    def raise_signal():
        received.clear()
        signal.raise_signal(request.param)
        assert received == [request.param]

    before = signal.signal(request.param, handler)
    yield raise_signal
    assert signal.signal(request.param, before) is handler


class Request:
    def __init__(self, app, path, method="GET"):
        self.sent = []
        scope = {"type": "http", "method": method, "path": path, "query_string": b"", "headers": []}
        self.task = asyncio.create_task(app(scope, asyncio.Future, self._send))

    async def _send(self, message):
        self.sent.append(message)

    @property
    def body(self):
        return b"".join(message.get("body", b"") for message in self.sent)

    async def finish(self):
        await asyncio.wait_for(self.task, TIMEOUT)
        assert [bool(message.get("more_body")) for message in self.sent[1:]].count(False) == 1
        return self.body


def application(resume):
    app = fastapi.FastAPI()
    attach(app, lambda: RaftServiceClient.connect(*free_addrs(1)))

    async def chunks():
        yield "first"
        await resume.wait()
        yield "last"

    @app.get("/stream")
    @app.post("/stream")
    async def stream():
        return fastapi.responses.StreamingResponse(chunks(), media_type="text/event-stream")

    @app.get("/sse", response_class=sse.EventSourceResponse)
    async def events():
        async for chunk in chunks():
            yield chunk

    @app.get("/download")
    async def download():
        return fastapi.responses.StreamingResponse(chunks(), media_type="text/csv")

    @app.get("/finished")
    async def finished(tasks: fastapi.BackgroundTasks):
        tasks.add_task(resume.wait)
        return fastapi.Response("first", media_type="text/event-stream")

    @app.get("/timeout")
    async def timeout():
        raise TimeoutError

    return app


@pytest.mark.parametrize("path", ["/stream", "/sse"])
async def test_a_signal_ends_event_streams_and_nothing_else(stop, path):
    resume = asyncio.Event()
    app = application(resume)

    for _ in range(2):  # the next lifespan serves streams again
        resume.clear()
        async with app.router.lifespan_context(app):
            live, download, finished = requests = [Request(app, one) for one in (path, "/download", "/finished")]
            await until(lambda requests=requests: all(b"first" in one.body for one in requests))
            assert not live.task.done()

            stop()
            stop()
            assert b"last" not in await live.finish()
            assert b"last" not in await Request(app, path).finish()

            late = Request(app, "/finished")
            await until(lambda late=late: late.body)
            assert not finished.task.done()
            assert not late.task.done()
            resume.set()
            assert await download.finish() == b"firstlast"
            assert await finished.finish() == await late.finish() == b"first"


async def test_the_stream_that_answers_a_post_finishes_after_a_signal(stop):
    resume = asyncio.Event()
    app = application(resume)

    async with app.router.lifespan_context(app):
        live, answer = Request(app, "/stream"), Request(app, "/stream", "POST")
        await until(lambda: live.body and answer.body)
        stop()
        await live.finish()
        resume.set()
        assert await answer.finish() == b"firstlast"


async def test_the_timeout_of_an_endpoint_is_still_raised():
    with pytest.raises(TimeoutError):
        await Request(application(asyncio.Event()), "/timeout").task
