"""`raftify_cli get`, `set`, `delete` and `queue`, and what they say on a cluster of another kind."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

from raftify_ffi import Replicated, command, query
from raftify_ffi.cli._exit import ExitCode
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.client.kit_cli_data import Cli
from support.client.kit_cli_data import cli as cli


class Accounts(Replicated):
    total: int

    def __init__(self) -> None:
        self.total = 0

    @command
    def deposit(self, amount: int) -> None:
        self.total += amount

    @query
    def sum(self) -> int:
        return self.total


async def test_a_command_for_another_kind_of_cluster_names_the_one_for_this(
    raft_cluster: RaftClusters, cli: Callable[[Any], Cli], tmp_path: Path
) -> None:
    accounts = cli(await raft_cluster(Accounts, nodes=1))
    for words in (("get", "ADDR", "theme"), ("queue", "show", "ADDR")):
        said = await accounts.fails(ExitCode.REJECTED, *words)
        assert "this command is for nodes of `raftify_cli serve`" in said
    assert "raftify_cli call" in await accounts.fails(ExitCode.REJECTED, "sql", "ADDR", "SELECT 1")
    rows = cli(await raft_cluster(lambda node_id: SqliteStore(tmp_path / f"{node_id}.db"), nodes=1))
    assert "raftify_cli sql" in await rows.fails(ExitCode.REJECTED, "call", "ADDR", "deposit", "5")
    assert "raftify_cli sql" in await rows.fails(ExitCode.REJECTED, "get", "ADDR", "theme")
