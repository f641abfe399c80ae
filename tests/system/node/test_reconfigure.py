"""Settings that change while the node runs."""

import asyncio
import signal
import textwrap
from pathlib import Path

import pytest

from raftify_ffi import InvalidConfig, NoLeader, Raft
from support.harness import free_addrs, one_node, quick_config
from support.locations import ROOT
from support.running.doc_examples import blocks, workspace_in
from support.state_machines.stores import KeyValue


async def test_deadlines_and_conditions_of_snapshots_change_while_the_node_runs(tmp_path: Path) -> None:
    never = {"snapshot_entries": 0, "snapshot_bytes": 0}
    async with one_node(tmp_path, KeyValue(), **never) as raft:
        await raft.propose_many([b"a=1"] * 20)
        founded = raft.status.snapshot_index
        assert founded <= 1
        changed = quick_config(tmp_path, **{**never, "snapshot_entries": 10, "request_timeout": 7.0})
        raft.reconfigure(changed)
        assert raft.config == changed
        while raft.status.snapshot_index == founded:
            await raft.propose(b"a=2")
        raft.reconfigure(changed)
        for other, field in (
            ({"snapshot_entries": 20, "tick_interval": 0.5}, "tick_interval"),
            ({"on_apply_error": "stop"}, "on_apply_error"),
            ({"replace_lost_voters": 600.0}, "replace_lost_voters"),
        ):
            with pytest.raises(
                InvalidConfig, match=f"^{field}: .* cannot take effect while the node is running"
            ) as caught:
                raft.reconfigure(quick_config(tmp_path, **{**never, **other}))
            assert caught.value.field == field
            assert raft.config == changed, "nothing has changed then"


async def test_a_changed_deadline_counts_for_calls_that_name_none(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(2), start=1))
    async with Raft.build(1, peers[1], KeyValue(), quick_config(tmp_path, request_timeout=3600.0), peers) as raft:
        raft.reconfigure(quick_config(tmp_path, request_timeout=0.2))
        for call in (raft.propose(b"a=1"), raft.read(), raft.wait_for(leader=True)):
            with pytest.raises(NoLeader):
                await call
        with pytest.raises(NoLeader):
            await asyncio.to_thread(lambda: asyncio.run(raft.propose(b"a=1")))


def test_a_signal_makes_a_program_read_its_settings_again(tmp_path: Path) -> None:
    (block,) = [
        block.text for block in blocks(ROOT / "docs" / "reference" / "settings.md") if block.directive == "in a node"
    ]
    workspace = workspace_in(tmp_path)
    (tmp_path / "node.toml").write_text("request_timeout = 60\n")
    (tmp_path / "program.py").write_text(
        "import asyncio\nfrom kv import Store\nimport raftify_ffi\n"
        "async def main():\n"
        f"    async with raftify_ffi.Raft.build(1, '127.0.0.1:{workspace.ports['7001']}', Store(), raftify_ffi.Config.from_toml('node.toml'), None) as raft:\n"
        + textwrap.indent(block, " " * 8)
        + "        print('runs', flush=True)\n"
        "        while raft.config.request_timeout == 60:\n"
        "            await asyncio.sleep(0.05)\n"
        "        print('timeout', raft.config.request_timeout, flush=True)\n"
        "asyncio.run(main())\n"
    )
    with workspace.start("python program.py") as node:
        node.wait_for_line("runs", 60)
        (tmp_path / "node.toml").write_text("request_timeout = 61\n")
        node.interrupt(signal.SIGHUP)
        node.wait_for_line("timeout 61", 60)
