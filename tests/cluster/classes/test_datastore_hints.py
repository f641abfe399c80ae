"""The refusal of an edited class mentions `Datastore` if one would have started."""

from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Raft, RaftError
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT
from support.replicated.releases import Load
from support.replicated.releases import load as load

HINT = "In a Datastore, edited commands and added fields need only a restart"
DESK = """
class Desk(Replicated):
    at: float = 0.0
    #field
    @command
    def stamp(self) -> None:
        self.at = self.raft.now
"""


@pytest.mark.parametrize("changed_code", ["report", "refuse"])
async def test_a_refused_release_gets_the_hint_unless_it_needs_a_migration_anyway(
    load: Load, tmp_path: Path, changed_code: Any
) -> None:
    (addr,) = free_addrs(1)
    config = quick_config(tmp_path, changed_code=changed_code)

    async def run(*edits: dict[str, str]) -> None:
        desk = load(DESK, *edits).Desk
        async with Raft.build(1, addr, desk(), config, peers={1: addr}) as raft:
            await raft.within(TIMEOUT).call(desk.stamp)

    await run()
    with pytest.raises(RaftError, match=HINT):
        await run({"#field": "count: int = 0"})
    with pytest.raises(RaftError, match="before=") as raised:
        await run({"at: float = 0.0": "at: str = ''"})
    assert HINT not in str(raised.value)
