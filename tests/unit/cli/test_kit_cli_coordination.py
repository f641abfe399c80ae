"""The groups `lease`, `limiter` and `channel`."""

import asyncio

from raftify_ffi import kit
from support.client.kit_cli_coordination import cli as cli
from support.client.kit_cli_coordination import url as url


async def test_leases_are_listed_in_pages_inspected_and_broken(url, cli):
    async with kit.connect(url) as shared, kit.connect(url.removesuffix("shop")) as other:
        await other.lock("elsewhere", ttl="1h").acquire()
        seats = shared.semaphore("seats", 2, ttl="1h")
        tokens = [(await one.acquire()).token for one in (seats, seats, shared.lock("a", ttl="1h"))]
        async with shared.group("web", ttl="1h"):
            rows, hint = await cli("lease list --limit 2")
            assert [row["name"] for row in rows] == ["group/web", "lock/a"]
            assert hint == "there are more; continue with --after lock/a\n"
        for option in ("--after lock/a", "--prefix sea --limit 0", "--prefix semaphore/"):
            rows, hint = await cli(f"lease list {option}")
            assert ([(row["name"], row["holders"]) for row in rows], hint) == ([("semaphore/seats", 2)], "")
        assert "--offset 1" in (await cli("lease show semaphore/seats --limit 1"))[1]
        assert [row["token"] for row in (await cli("lease show semaphore/seats --offset 1"))[0]] == [tokens[1]]
        assert "lock/seats has no holder" in (await cli("lease break seats", 1))[1]
        assert f"(token {tokens[0]})" in (await cli(f"lease break semaphore/seats --token {tokens[0]}"))[0]
        assert [one.token for one in await seats.holders()] == [tokens[1]]


async def test_limiters_are_inspected_and_reset(url, cli):
    async with kit.connect(url) as shared:
        assert await shared.limiter("api", 1e-6, 5).allows(2)
        row, _ = await cli("limiter show api")
        assert (row["name"], row["rate"], row["burst"], row["available"], row["reserved"]) == ("api", 1e-6, 5, 3, 0)
        assert "api" in (await cli("limiter list -o table"))[0]
        assert "not in use" in (await cli("limiter show ap", 1))[1]
        assert (await cli("limiter reset api"))[0] == "the rate limiter api was reset\n"
        assert await shared.limiter("api", 1e-6, 5).allows(5)


async def test_channels_are_published_to_listened_to_and_deleted(url, cli):
    async with kit.connect(url) as shared:
        messages = await shared.channel("news").subscribe()
        await cli("channel publish --json news [1]")
        assert await anext(messages) == [1]
        assert (await cli("channel list"))[0] == [{"name": "news", "messages": 1, "size": 2}]
        assert (await cli("channel delete news -o json"))[0] == {"channel": "news", "deleted": 1}
        assert "no buffered messages" in (await cli("channel show news", 1))[1]
        listening = asyncio.ensure_future(cli("channel subscribe news --count 1"))
        while not listening.done():
            await shared.channel("news").publish("\x1b[2J")
            await asyncio.wait([listening], timeout=0.05)
        assert await listening == ('"\\u001b[2J"\n', "subscribed to news\n")


async def test_a_job_from_the_command_line_can_expire(url, cli):
    await cli("queue put --ttl 10ms mail old")
    await cli("queue put --ttl 1h mail new")
    async with kit.connect(url) as shared:
        while len(jobs := await shared.queue("mail").jobs()) > 1:
            await asyncio.sleep(0.01)
    assert [job.value for job in jobs] == ["new"]


async def test_invalid_json_is_quoted_briefly(cli):
    error = (await cli(f"set --json config key {'x' * 10_000}", 2))[1]
    assert "invalid JSON" in error and len(error) < 300
