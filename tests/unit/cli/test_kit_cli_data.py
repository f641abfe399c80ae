"""`raftify_cli get`, `set`, `delete` and `queue`, and what they say on a cluster of another kind."""

import asyncio
import os
import socket
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from raftify_ffi import kit
from raftify_ffi.cli._exit import ExitCode
from raftify_ffi.kit import SharedState
from raftify_ffi.testing import RaftClusters
from support.client.kit_cli_data import Cli
from support.client.kit_cli_data import cli as cli


async def test_commands_for_dicts_and_queues_say_what_they_have_done(
    raft_cluster: RaftClusters, cli: Callable[[Any], Cli]
) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    run = cli(cluster)
    assert await run.says("set", "ADDR", "theme", "size", "5") > 0
    assert await run.says("get", "ADDR") == ["theme"]
    assert await run.says("delete", "ADDR", "theme", "size") == "the dict theme no longer has the key size"
    assert await run.says("delete", "-o", "json", "ADDR", "theme", "size") == {"dict": "theme", "key": "size"}
    async with kit.connect(*cluster.addrs.values()) as shared:
        mail = shared.queue("mail")
        numbers = [await mail.put(name, attempts=1) for name in ("ann", "bob")]
        for _ in numbers:
            await (await mail.take()).fail("no such address")
        assert (await run.says("queue", "show", "ADDR", "mail"))["mail"]["dead"] == 2
        first, second = map(str, numbers)
        said = await run.says("queue", "revive", "ADDR", "mail", first)
        assert said == f"job {first} of the queue mail was requeued"
        said = await run.says("queue", "revive", "-o", "json", "ADDR", "mail", second)
        assert said == {"queue": "mail", "number": int(second)}
        assert (await run.says("queue", "show", "ADDR"))["mail"]["waiting"] == 2
    assert "see: raftify_cli queue dead" in await run.fails(ExitCode.FAILURE, "queue", "revive", "ADDR", "mail", "99")


async def test_queues_jobs_and_timers_are_listed_inspected_and_deleted(
    raft_cluster: RaftClusters, cli: Callable[[Any], Cli]
) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    url = f"raftify://{cluster.addrs[1]}/shop"
    run = cli(cluster)
    await kit.on(cluster[1].raft).queue("of another application").put(1)
    async with kit.connect(url) as shared:
        numbers = [await shared.queue("mail").put(value, attempts=1) for value in ("ann", b"\xff", {"to": "eve"}, 4)]
        await (await shared.queue("mail").take()).fail("no such address")
        await shared.timers.cron("report", "0 9 * * *", queue="reports", value=[1], tz="Asia/Tokyo")
        before = datetime.now(UTC)
        await shared.timers.every("sync", "1h", queue="mail")
    mail, reports = await run.says("queue", "list", url)
    assert (mail["name"], mail["waiting"], mail["dead"], reports["age"]) == ("mail", 3, 1, None) and mail["age"] >= 0
    assert list(await run.says("queue", "show", url)) == ["mail", "reports"]
    assert f"--after {numbers[2]}" in await run.fails(ExitCode.OK, "queue", "jobs", url, "mail", "--limit", "2")
    assert [job["value"] for job in await run.says("queue", "jobs", url, "mail", "--after", str(numbers[2]))] == [4]
    assert "no such address" in await run.says("queue", "jobs", url, "mail", "--state", "dead", "-o", "table")
    assert (await run.says("queue", "job", url, "mail", str(numbers[2])))["value"] == {"to": "eve"}
    assert "was deleted" in await run.says("queue", "remove", url, "mail", str(numbers[2]))
    for verb in ("job", "remove"):
        assert "has no job" in await run.fails(ExitCode.FAILURE, "queue", verb, url, "mail", str(numbers[2]))
    assert await run.says("queue", "purge", url, "mail") == "2 jobs were deleted from the queue mail"
    assert (await run.says("queue", "purge", "-o", "json", url, "mail", "--state", "dead"))["deleted"] == 1
    assert "no queue named" in await run.fails(ExitCode.REJECTED, "queue", "purge", url, "mial")

    timer = await run.says("timer", "show", url, "report")
    assert (timer["schedule"], timer["tz"], timer["value"]) == ("cron 0 9 * * *", "Asia/Tokyo", [1])
    assert timer["next"].endswith("T00:00:00+00:00") and "every 1:00:00" in await run.says(
        "timer", "list", "-o", "table", url
    )
    due = datetime.fromisoformat((await run.says("timer", "show", url, "sync"))["next"])
    assert before + timedelta(hours=1) <= due <= datetime.now(UTC) + timedelta(hours=1)
    assert (await run.says("queue", "timers", url))["sync"].startswith("every 1:00:00, into mail, next at 2")
    assert await run.says("timer", "delete", url, "sync") == "the timer sync was deleted"
    assert "there is no timer" in await run.fails(ExitCode.FAILURE, "timer", "show", url, "sync")
    assert await run.says("queue", "delete", url, "mail") == "the queue mail was deleted"
    assert [one["name"] for one in await run.says("queue", "list", url)] == ["reports"]


async def test_a_command_shows_who_has_the_locks_and_who_waits(
    raft_cluster: RaftClusters, cli: Callable[[Any], Cli]
) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    run = cli(cluster)
    assert await run.says("locks", "ADDR") == []
    async with kit.on(cluster[1].raft) as shared, shared.lock("report", ttl="1h") as token, shared.group("web", "a:1"):
        waits = asyncio.create_task(shared.lock("report").__aenter__())
        while len(found := await shared.locks("report")) < 2:
            await asyncio.sleep(0.01)
        me = f"{socket.gethostname()}:{os.getpid()}"
        assert [(one.name, one.value, one.token) for one in found] == [
            ("lock/report", me, token),
            ("lock/report", me, 0),
        ]
        assert [one["token"] for one in await run.says("locks", "ADDR", "lock/report")] == [token, 0]
        shown = (await run.says("locks", "-o", "table", "ADDR")).splitlines()
        assert ["waits" in line for line in shown if me in line] == [False, True]
        assert any("group/web" in line and "a:1" in line for line in shown)
        blocking = kit.connect_blocking(cluster.addrs[1])
        assert [one.token for one in await asyncio.to_thread(blocking.locks, "report")] == [token, 0]
        await asyncio.to_thread(blocking.close)
        waits.cancel()
        await asyncio.wait([waits])


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("set", "ADDR", "theme", "size", "5", "--json"), "options must come before ADDR"),
        (("queue", "put", "ADDR", "mail", "a", "--priority", "5"), "options must come before ADDR"),
        (("queue", "show", "ADDR", "mail", "more"), "Got unexpected extra argument (more) (see"),
        (("leader", "ADDR"), "available commands: show, transfer"),
        (("status", "--tls-cert", "a.pem", "ADDR"), "put it before the command: raftify_cli --tls-cert FILE status"),
        (("table", "list", "ADDR", "--tls-cert", "a.pem"), "raftify_cli --tls-cert FILE table list"),
        (("member", "list", "ADDR", "--tls-require-role"), "raftify_cli --tls-require-role member list"),
    ],
    ids=" ".join,
)
async def test_a_line_that_is_written_in_another_order_is_told_the_right_one(
    words: tuple[str, ...], said: str, capfd: pytest.CaptureFixture[str]
) -> None:
    assert said in await Cli("a:1", capfd).fails(ExitCode.USAGE, *words)


async def test_the_quota_is_shown_changed_and_judged(
    raft_cluster: RaftClusters, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster = await raft_cluster(SharedState, nodes=1, state_quota=1_000_000)
    cli, raft = Cli(cluster.addrs[1], capfd), cluster.leader.raft
    await kit.on(raft).dict("large").set("value", bytes(850_000))
    while not 850_000 < (shown := await cli.says("quota", "show", "ADDR"))["size"] < 900_000:
        await asyncio.sleep(0.01)
    assert (shown["limit"], shown["enforced"]) == (1_000_000, True)
    assert "warning: the state uses" in (await cli.says("health", "ADDR"))["reason"]
    assert 'raftify_state_quota_bytes{node_id="1"} 1000000' in raft.metrics()
    assert await cli.says("quota", "set", "ADDR", "0.5 MiB") == "the state quota is now 512.0 KiB"
    assert "add data are rejected" in await cli.fails(ExitCode.UNHEALTHY, "health", "ADDR")
    await cli.says("quota", "set", "ADDR", "2gb")
    assert "warning" not in (await cli.says("health", "ADDR"))["reason"]
    await cli.says("quota", "set", "ADDR", "default")
    assert (await cli.says("quota", "show", "ADDR"))["limit"] == 1_000_000
    assert "not a valid size" in await cli.fails(ExitCode.USAGE, "quota", "set", "ADDR", "0")


async def test_prefixes_and_caches_are_limited_and_listed(
    raft_cluster: RaftClusters, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    cli = Cli(cluster.addrs[1], capfd)
    await kit.on(cluster.leader.raft).dict("blog:pages").set("a", bytes(5000))
    assert "quota of 1.0 KiB" in await cli.says("quota", "set", "ADDR", "1KiB", "--prefix", "shop")
    blog, shop = await cli.says("quota", "list", "ADDR")
    assert (blog["prefix"], blog["quota"], shop) == ("blog", None, {"prefix": "shop", "size": 0, "quota": 1024})
    assert 5000 < blog["size"] < 6000
    await cli.says("quota", "set", "ADDR", "1", "--prefix", "blog")
    assert "--prefix blog" in await cli.fails(ExitCode.REJECTED, "set", "ADDR", "blog:pages", "b", "value")
    assert "no longer" in await cli.says("quota", "set", "ADDR", "default", "--prefix", "blog")
    assert "invalid" in await cli.fails(ExitCode.USAGE, "quota", "set", "ADDR", "1MB", "--prefix", "")
    assert await cli.says("dict", "cache", "ADDR", "blog:pages") == "the dict blog:pages is not a cache"
    assert "uses 5.0 KiB of 1.0 MiB" in await cli.says("dict", "cache", "ADDR", "blog:pages", "--max-size", "1MiB")
    assert "not '0'" in await cli.fails(ExitCode.USAGE, "dict", "cache", "ADDR", "blog:pages", "--max-size", "0")
    assert "not a cache" in await cli.says("dict", "cache", "ADDR", "blog:pages", "--max-size", "none")
