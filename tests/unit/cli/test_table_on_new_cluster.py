"""`raftify_cli table` on a cluster that has a leader, but no state yet."""

import threading

from raftify_ffi._admin.table_admin import TableAdmin
from raftify_ffi._node.classes import maintenance
from support.harness import one_node
from support.polling import until
from support.replicated.help_desk import Desk, table


async def test_it_waits_for_the_initial_state(tmp_path, monkeypatch):
    was_asked = threading.Event()
    listing, propose = TableAdmin.listing, maintenance.propose_initial_state

    async def observed_listing(admin):
        try:
            return await listing(admin)
        finally:
            was_asked.set()

    async def late_proposal(*arguments):
        await until(was_asked.is_set)
        await propose(*arguments)

    monkeypatch.setattr(TableAdmin, "listing", observed_listing)
    monkeypatch.setattr(maintenance, "propose_initial_state", late_proposal)
    async with one_node(tmp_path, Desk()) as raft:
        done = await table(tmp_path, "set", raft.addr, "signups", "7")

        assert done.returncode == 0, done.stderr
        assert raft.store.signups == 7
