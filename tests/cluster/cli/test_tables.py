"""What `status` and the debug commands show to a person."""

import asyncio
import re

from raftify_ffi import Raft
from raftify_ffi.cli._shares import shares_table
from support.harness import free_addrs, one_node, quick_config
from support.running.cli_runner import answer, raftify_cli, status_of
from support.state_machines.accounts import Accounts


async def test_a_node_is_described_before_and_after_it_joins(tmp_path):
    async def cli(*arguments, output="table"):
        return await asyncio.to_thread(raftify_cli, tmp_path, *arguments, "-o", output)

    (addr,) = free_addrs(1)
    async with one_node(tmp_path, Accounts()) as first, Raft.build(4, addr, Accounts(), quick_config(tmp_path)) as new:
        status, health = await cli("status", addr), await cli("health", addr)
        assert status.stdout.startswith("unhealthy: node 4 is waiting to join a cluster\n")
        assert (status.returncode, health.returncode) == (0, 5) and "raft.join()" in health.stderr
        await first.members.add(4, addr)
        await new.call(Accounts.deposit, "ann" * 200)
        lines = (await cli("status", addr)).stdout.splitlines()
        assert lines[0] == "healthy: 2/2 voters up, tolerates 0 failures; node 1 is the leader"
        assert first.addr in lines[4] and addr in lines[5] and "log_cache" not in "".join(lines)
        assert not re.search(r'[{"┃]', (await cli("debug", "node", addr)).stdout)
        await first.members.remove(4)
    printed = (await cli("debug", "persisted", "node-1")).stdout
    for part in ("bootstrap the cluster", f"add node 4 at {addr}", "remove node 4", "Accounts.deposit(", "--decode"):
        assert part in printed
    entries = answer(await cli("debug", "persisted", "node-1", output="json"))["entries"]
    assert "base64" not in printed and "description" not in entries[0]
    assert len(printed.partition("size  entry\n")[2].partition("\n\n")[0].splitlines()) == len(entries)


def test_a_share_is_listed_unasked_only_if_it_is_nearly_full():
    def statuses(used):
        shares = [
            {"resource": "memory", "name": name, "within": None, "limit": 100, "used": used}
            for name in ("state", "log_cache")
        ]
        return [status_of(node_id, shares=shares) for node_id in range(1, 10)]

    assert shares_table(statuses(50), only_full=True) is None
    assert shares_table(statuses(90), only_full=True).row_count == 9
