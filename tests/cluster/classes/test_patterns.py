"""The leader checks the patterns of a call that no caller has checked."""

import pytest
from msgspec import msgpack
from pydantic import BaseModel, Field

from raftify_ffi import Refused, Replicated, command, query
from raftify_ffi.testing import Cluster


class Page(BaseModel):
    name: str = Field(pattern=r"^(/[a-z]{1,255}){1,64}$")


class Site(Replicated):
    names: tuple[str, ...] = ()

    @command
    def add(self, page: Page) -> None:
        self.names += (page.name,)

    @query
    def listed(self) -> tuple[str, ...]:
        return self.names


async def test_a_call_that_breaks_a_pattern_is_not_logged(tmp_path):
    async with Cluster(Site, tmp_path) as cluster:
        await cluster.call(Site.add, Page(name="/a"))
        for node in cluster.nodes:
            with pytest.raises(Refused, match="should match pattern") as caught:
                await node.raft.propose(msgpack.encode(["Site", 1, "add", {"page": {"name": "not a path"}}]))
            assert caught.value.committed is False
        assert await cluster.call(Site.listed) == ("/a",)
