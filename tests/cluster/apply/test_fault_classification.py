"""An exception of `apply` is the command's outcome on every node. If it tells of a fault of the
node it ran on, that node stops instead."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from raftify_ffi import MachineFailed, Raft
from support.harness import nodes_in_one_loop, quick_config, wait_settled
from support.polling import TIMEOUT
from support.state_machines.stores import Rows


async def test_a_store_whose_file_was_locked_for_a_while_has_every_command_in_the_end(tmp_path: Path) -> None:
    stores = iter([Rows(tmp_path / f"{number}.sqlite") for number in (1, 2, 3)])
    async with nodes_in_one_loop(tmp_path, 3, lambda: next(stores)) as rafts:
        one, _, three = rafts
        await one.propose(b"before")
        await three.read()
        with closing(sqlite3.connect(three.store.path, isolation_level=None)) as tool:
            tool.execute("BEGIN EXCLUSIVE")
            await one.propose(b"meanwhile")
            with pytest.raises(MachineFailed, match="database is locked; fix the cause and restart the node"):
                await three.wait(timeout=TIMEOUT)
            tool.execute("COMMIT")
        await wait_settled(rafts)
        await one.propose(b"after")
        again = Raft.build(3, three.addr, three.store, quick_config(tmp_path))
        async with again:
            kept = await again.read(Rows.rows)
            assert [command for _, command in kept] == [b"before", b"meanwhile", b"after"]
            assert kept == await one.read(Rows.rows)
