"""The adapter for FastAPI. examples/test_fastapi_example.py runs it under uvicorn."""

import asyncio
import json
import sys
from contextlib import closing
from typing import Annotated

import pytest

from raftify_ffi import (
    Closed,
    Datastore,
    InvalidArgument,
    LeadershipLost,
    NoLeader,
    Raft,
    RaftServiceClient,
    Refused,
    ResultLost,
    Table,
    UniqueViolation,
    command,
    kit,
)
from support.harness import free_addrs, one_node
from support.harness.rafts import quick_config
from support.polling import TIMEOUT, until
from support.running.processes import run_command

fastapi = pytest.importorskip("fastapi")
attach = pytest.importorskip("raftify_ffi.contrib.fastapi").attach

SECRET = "hunter2"


class Users(Datastore):
    users: Table[int, str]

    @command
    def act(self, action: str) -> str:
        if action == "bug":
            raise KeyError(SECRET)
        if action != "greet":
            raise Refused(f"no such action: {action}" if action == "listed" else SECRET, code=action)
        return "hello"


def application(factory, **options):
    app = fastapi.FastAPI()
    cluster = attach(app, factory, **options)

    @app.get("/act/{action}")
    async def act(action: str, caller: Annotated[object, fastapi.Depends(cluster)]) -> str:
        return await caller.call(Users.act, action)

    return app


async def get(app, path):
    sent = []

    async def send(message):
        sent.append(message)

    await app({"type": "http", "method": "GET", "path": path, "query_string": b"", "headers": []}, asyncio.Future, send)
    return sent[0]["status"], sent[1]["body"].decode()


def lifespan(app):
    return app.router.lifespan_context(app)


async def test_only_the_messages_of_listed_refusals_reach_the_caller(tmp_path, caplog):
    (addr,), started = free_addrs(1), asyncio.Queue()
    app = application(
        lambda: Raft.build(1, addr, Users(), quick_config(tmp_path)), main=started.put, statuses={"listed": 404}
    )

    for _ in range(2):  # as in two tests of an application
        async with lifespan(app):
            raft = await started.get()
            assert [await get(app, path) for path in ("/healthz", "/readyz")] == [(200, "ok")] * 2
            assert await get(app, "/act/greet") == (200, '"hello"')
            status, body = await get(app, "/act/listed")
            assert (status, json.loads(body)) == (404, {"detail": "no such action: listed", "code": "listed"})
            for action in ("bug", "unlisted"):
                assert await get(app, f"/act/{action}") == (500, '{"detail":"Internal Server Error"}')
        assert raft.is_finished()

    assert f"lacks the refusal's code 'unlisted': {SECRET}" in caplog.text
    assert "GET /act/bug got status 500" in caplog.text


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (UniqueViolation(SECRET, code="raftify.unique_violation"), 409),
        (Refused(SECRET, code="raftify.wrong_call"), 422),
        (Refused(SECRET, code="raftify.version"), 503),
        (Refused(SECRET, code="raftify.other_release").of_the_library(), 503),
        (Refused(SECRET, code="raftify.given_up"), 429),
        (Refused(SECRET, code="sqlite3.IntegrityError"), 409),
        (ResultLost(SECRET, committed=True), 202),
        (Closed(SECRET, committed=True), 202),
        (NoLeader(SECRET, committed=False, retryable=True), 503),
        (LeadershipLost(SECRET, committed=None), 504),
        (InvalidArgument(SECRET, committed=False), 400),
        (Refused(SECRET), 500),
    ],
)
async def test_an_error_gets_its_status_and_a_fixed_text(error, status):
    app = application(RaftServiceClient.connect, statuses={"raftify.given_up": 429, "sqlite3.IntegrityError": 409})

    @app.get("/fail")
    async def fail():
        raise error

    answer = await get(app, "/fail")
    assert answer[0] == status
    assert SECRET not in answer[1]
    assert "Nothing was changed" not in answer[1]  # an earlier call of the endpoint may have committed


async def test_the_kit_s_message_stays_hidden_if_the_application_lists_the_same_code(tmp_path, caplog):
    (addr,) = free_addrs(1)
    statuses = dict.fromkeys(["listed", "missing", "no_queue", "too_many"], 404)
    app = application(lambda: Raft.build(1, addr, Users(), quick_config(tmp_path)), statuses=statuses)
    calls = {
        "command": lambda shared: shared.dict(SECRET).increment("key", create=False),
        "query": lambda shared: shared.queue(SECRET).counts(),
        "check": lambda shared: shared.dict(SECRET).update(dict.fromkeys(map(str, range(250_001)))),
    }

    @app.get("/kit/{call}")
    async def use_kit(call: str):
        async with kit.connect(addr) as shared:
            await calls[call](shared.within(TIMEOUT))

    async with lifespan(app):
        assert "no such action" in (await get(app, "/act/listed"))[1]
        for call in calls:
            caplog.clear()
            status, body = await get(app, f"/kit/{call}")
            assert (status, SECRET in body, SECRET in caplog.text) == (404, False, True)


async def test_a_client_is_ready_while_its_cluster_is(tmp_path):
    (addr,) = free_addrs(1)
    app = application(lambda: RaftServiceClient.connect(addr))

    async with lifespan(app):
        assert await get(app, "/healthz") == (200, "ok")
        status, text = await get(app, "/readyz")
        assert status == 503 and addr not in text

        async with one_node(tmp_path, Users(), addr=addr):
            assert await get(app, "/act/greet") == (200, '"hello"')

            async def is_ready():
                return await get(app, "/readyz") == (200, "ok")

            await until(is_ready)


async def test_a_wrong_use_is_explained():
    with pytest.raises(TypeError, match=r"not a RaftServiceClient; write `lambda: "):
        application(RaftServiceClient.connect("127.0.0.1:7001"))
    with pytest.raises(TypeError, match=r"returned a Users; return `Raft.build"):
        async with lifespan(application(Users)):
            pass
    with pytest.raises(RuntimeError, match="lifespan is not running"):
        await get(application(RaftServiceClient.connect), "/act/greet")


@pytest.mark.parametrize("statuses", [{404: "not_found"}, {"not_found": "404"}, {"not_found": 4040}, {None: 400}])
def test_wrong_statuses_are_rejected(statuses):
    with pytest.raises(ValueError, match="must map the code of a refusal to an HTTP status"):
        application(RaftServiceClient.connect, statuses=statuses)


def test_a_main_that_was_called_is_rejected():
    with closing(asyncio.sleep(0)) as called, pytest.raises(TypeError, match="without calling it"):
        application(RaftServiceClient.connect, main=called)


def test_a_second_attach_does_not_replace_the_statuses_of_the_first():
    app = application(RaftServiceClient.connect, statuses={"listed": 404})
    with pytest.raises(ValueError, match="already handles RaftError"):
        attach(app, RaftServiceClient.connect)


async def test_the_log_says_that_a_refusal_needs_a_code(caplog):
    app = application(RaftServiceClient.connect)

    @app.get("/fail")
    async def fail():
        raise Refused("sold out")

    assert (await get(app, "/fail"))[0] == 500
    assert "the refusal has no `code=`" in caplog.text


FAILING_MAIN = """
import asyncio, sys
from fastapi import FastAPI
from raftify_ffi import Config, Datastore, Raft
from raftify_ffi.contrib.fastapi import attach

class Empty(Datastore):
    count: int = 0

async def work(raft):
    raise ValueError("the worker has a bug")

async def serve():
    app = FastAPI()
    attach(app, lambda: Raft.build(1, sys.argv[1], Empty(), Config(log_dir="data")), main=work)
    async with app.router.lifespan_context(app):
        await asyncio.Future()

asyncio.run(serve())
"""


@pytest.mark.prints_traceback("the worker has a bug")
def test_the_process_exits_if_main_raises(tmp_path):
    done = run_command([sys.executable, "-c", FAILING_MAIN, *free_addrs(1)], tmp_path)
    assert done.returncode == 1
    assert "`main` has failed, so the process exits" in done.stderr
