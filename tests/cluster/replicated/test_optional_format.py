"""A class that works without library format 9 gets it with a new cluster or a new version, and otherwise can roll back."""

import asyncio
import math
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, Field

from raftify_ffi import ApplyError, Raft, Table, Timed, cli_main, command
from raftify_ffi._replicated.machine import machine
from support.harness import QUICK_ELECTIONS, free_addrs, nodes_at, quick_config
from support.polling import TIMEOUT, until


class Post(BaseModel):
    slug: str = Field(pattern=r"^[a-z0-9]+(-[a-z0-9]+)*$")


def blog(changed=None, **options):
    class Blog(Timed, **options):
        """Has every reason for the optional format."""

        published: Table[tuple[str, int], datetime]

        def __init__(self) -> None:
            super().__init__()
            self.published = Table()

        def on_alarm(self, name: str) -> None:
            pass

        @command
        def publish(self, posts: list[Post]) -> None:
            for post in posts:
                self.published[post.slug, 1] = datetime(2027, 1, 1, tzinfo=ZoneInfo("Europe/Berlin"))

        @command(changed=changed)
        def zones_from(self, slug: str) -> list[str]:
            return [str(at.tzinfo) for _, at in self.published.scan((slug,))]

        @command
        def remind(self, seconds: float) -> None:
            self.alarms.set("reminder", seconds)

    return Blog


def running(cls, log_dir, peers):
    return nodes_at(log_dir, peers, lambda _: cls(), raft_config=QUICK_ELECTIONS)


async def found_in_older_format(cls, log_dir, peers):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(machine, "NEWEST_FORMAT", 8)
        async with running(cls, log_dir, peers) as (raft, *_):
            await raft.call(cls.publish, [Post(slug="a")])
            await raft.verify(timeout=TIMEOUT)


async def assert_has_format_9(raft, cls):
    await raft.call(cls.publish, [Post(slug="b-c")])
    assert await raft.call(cls.zones_from, "b") == ["Europe/Berlin"]
    with pytest.raises(ApplyError, match="nan is not a valid duration"):
        await raft.call(cls.remind, math.nan)


@pytest.mark.parametrize("version", [1, 2])
async def test_an_existing_cluster_keeps_its_format(version, tmp_path):
    cls = blog(version=version)
    peers = {1: free_addrs(1)[0]}
    await found_in_older_format(cls, tmp_path, peers)

    async with running(cls, tmp_path, peers) as (raft,):
        with pytest.raises(ApplyError, match="expected a tuple of 2 items"):
            await raft.call(cls.zones_from, "a")
        await raft.verify(timeout=TIMEOUT)
        assert (raft.status.format.active, list(raft.status.format.waiting_for)) == (8, [])


async def test_a_new_member_does_not_change_the_format(tmp_path, capsys):
    cls = blog()
    first, second = free_addrs(2)
    await found_in_older_format(cls, tmp_path, {1: first})

    async with running(cls, tmp_path, {1: first}) as (raft,):
        joined = await Raft.join_cluster(second, cls(), quick_config(tmp_path / "joined"), seeds=[first])
        try:
            await raft.verify(timeout=TIMEOUT)
            await asyncio.to_thread(asyncio.run, cli_main(["raftify_cli", "version", "show", "-o", "table", first]))
        finally:
            await joined.close()

    shown = " ".join(capsys.readouterr().out.split())
    assert "library format 8 is active" in shown
    assert "waiting for node 1 (does not request it)" in shown


@pytest.mark.parametrize("activate", ["auto", None])
async def test_the_next_version_brings_the_format(activate, tmp_path):
    peers = {1: free_addrs(1)[0]}
    await found_in_older_format(blog(), tmp_path, peers)

    cls = blog(version=2, changed=2, activate=activate)
    async with running(cls, tmp_path, peers) as (raft,):
        if activate is None:
            await raft.set_version(2, timeout=TIMEOUT)
        await until(lambda: raft.status.versions.in_force == 2)
        await assert_has_format_9(raft, cls)


async def test_a_new_cluster_has_the_format_even_if_a_member_has_restarted_before_it_was_founded(tmp_path):
    cls = blog()
    peers = dict(enumerate(free_addrs(2), 1))
    async with Raft.build(1, peers[1], cls(), quick_config(tmp_path), peers) as alone:
        assert not alone.status.leader_id

    async with running(cls, tmp_path, peers) as (raft, _):
        await assert_has_format_9(raft, cls)
