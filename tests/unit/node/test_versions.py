"""Versions of a store of bytes (S22, versions): a deploy changes nothing until somebody says so, and every
node applies a command in the same version, at each replay too."""

from pathlib import Path

import pytest

from raftify_ffi import (
    InvalidConfig,
    Raft,
)
from support.harness import free_addrs, quick_config
from support.node.versions import After


@pytest.mark.parametrize("named", [2, (), (0,), ("1",), (2, 1), (1, 1), (True,)])
async def test_a_store_names_its_versions_in_order(tmp_path: Path, named: object) -> None:
    class Odd(After):
        applies_versions = named  # type: ignore[assignment]

    with pytest.raises(InvalidConfig, match="versions"):
        async with Raft.build(1, free_addrs(1)[0], Odd(), quick_config(tmp_path)):
            pass
