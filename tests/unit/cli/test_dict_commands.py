"""The group `dict`: lists, inspects and deletes dicts and their keys."""

import asyncio
import json
from typing import Any

import pytest

from raftify_ffi import kit
from raftify_ffi.cli._app import execute
from raftify_ffi.testing import RaftClusters


async def test_dicts_are_listed_inspected_and_deleted(
    raft_cluster: RaftClusters, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = await raft_cluster(kit.SharedState, nodes=1)
    (addr,) = cluster.addrs.values()

    async def run(line: str, *more: str, code: int = 0, at: str = addr) -> tuple[Any, str]:
        assert await asyncio.to_thread(execute, ["--endpoints", at, *line.split(), *more]) == code
        out, err = capsys.readouterr()
        return json.loads(out) if out.startswith(("[", "{")) else out, err

    async with kit.on(cluster[1].raft) as shared:
        version = await shared.dict("users").update({"b:2": [1], "a": "\x1b[2J", "b:1": b"\xff"})
        await shared.dict("shop:codes").set("-k", 5, ttl="1h")
    assert await run("dict list") == ({"shop:codes": 1, "users": 3}, "")
    page, hint = await run("dict list --limit 1")
    assert page == {"shop:codes": 1} and "--after" in hint
    assert await run("dict list --after shop:codes --limit 1") == ({"users": 3}, "")
    assert (await run("get", at=f"raftify://{addr}/shop"))[0] == ["codes"]

    assert (await run("dict keys users --prefix b: --limit 1"))[0] == [{"key": "b:1", "version": version}]
    page, hint = await run("dict keys users --after b:1 --limit 0 --values")
    assert (page, hint) == ([{"key": "b:2", "version": version, "value": [1]}], "")
    table, _ = await run("dict keys users --values -o table")
    assert "b:2" in table and "\x1b[2J" not in table

    assert (await run("dict show users b:2"))[0] == {"key": "b:2", "value": [1], "version": version, "ttl": None}
    assert 3000 < (await run("dict show shop:codes -k"))[0]["ttl"] <= 3600
    assert "there is no key c in the dict users" in (await run("dict show users c", code=1))[1]

    assert "--prefix is empty" in (await run("dict delete users --prefix", "", code=2))[1]
    await run("dict delete users a", code=2)
    assert (await run("dict delete users --prefix b: -o json"))[0] == {"dict": "users", "removed": 2}
    assert (await run("delete users a"))[0] == "the dict users no longer has the key a\n"
    assert (await run("delete users a"))[0] == "the dict users has no key a\n"
    assert (await run("dict delete shop:codes"))[0] == "keys deleted from the dict shop:codes: 1\n"
    assert (await run("dict list"))[0] == {}
