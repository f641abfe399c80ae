"""The table of docs/guides/coming-from.md: each line of code in it does what its row says."""

import asyncio
import re
import textwrap
from typing import Any

from raftify_ffi import kit
from raftify_ffi.kit import SharedState
from raftify_ffi.testing import RaftClusters
from support.locations import ROOT
from support.polling import until

PAGE = ROOT / "docs" / "guides" / "coming-from.md"
#: The first column, and the code of the last one.
ROWS = {
    row.split(" | ")[0].strip("| "): re.findall("`(.+?)`", row.split(" | ")[2])
    for row in PAGE.read_text().partition("| raftify_ffi |\n")[2].partition("\n\n")[0].splitlines()[1:]
}


class Enough(Exception):
    """Ends what would go on for ever."""


async def twice(shared: kit.Shared, lines: list[str]) -> list[str]:
    """Runs the lines in two tasks at the same time, and returns what was printed and done."""
    said: list[str] = []

    async def write() -> None:
        said.append("written")

    async def lead(term: int) -> None:
        said.append("led")

    async def serve(item: str, token: int) -> None:
        said.append(item)
        await until(lambda: {"a", "b", "c"} <= set(said))
        raise Enough

    async def move(money: kit.Transaction) -> None:
        money.set("ann", await money.get("ann", 100) - 10)

    names: dict[str, Any] = {"write": write, "lead": lead, "serve": serve, "move": move, "shared": shared}
    names["print"] = lambda what: said.append(str(what))
    exec(f"async def use():\n{textwrap.indent(chr(10).join(lines), '    ')}", names)
    found = await asyncio.gather(names["use"](), names["use"](), return_exceptions=True)
    assert {type(one) for one in found} <= {type(None), Enough}, (lines, found)
    return said


async def test_each_use_of_another_library_is_one_or_two_lines_here(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=3)
    assert len(ROWS) == 21 and all(1 <= len(lines) <= 2 for lines in ROWS.values())
    async with kit.connect(*cluster.addrs.values()) as shared:
        await shared.dict("gates").set("import", "open")
        said = {what: await asyncio.wait_for(twice(shared, lines), 60) for what, lines in ROWS.items()}
        assert await shared.dict("money").contents() == {"ann": 80}
    assert said["Leader election"] == ["led", "led"]
    assert set(said["Shard assignment"]) == {"a", "b", "c"}
    assert said["Run at most once an hour"] == ["written"]
    assert {member for row in said["Service discovery"] for member in eval(row)} == {"10.0.0.5:8000"}
    assert said["Job queue"] == ["a letter"] * 2
    assert sorted(said["Counter"]) == ["1", "2"]
    assert said["Key-value store"] == said["Watch a key"] == ["blue"] * 2
    assert said["Watch all keys"] == ["{'colour': 'blue'}"] * 2
    assert all("key='colour'" in change for change in said["Change feed"])
    assert said["Scheduled jobs"] == []
    for what in (
        "Distributed lock",
        "Read-write lock",
        "Semaphore",
        "Global rate limit",
        "Rate limit per user",
    ):
        assert said[what] == ["written"] * 2
