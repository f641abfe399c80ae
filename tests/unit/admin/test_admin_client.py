"""`TableAdmin` on a node whose state machine is not a class."""

import pytest

from raftify_ffi import RaftServiceClient, Refused
from raftify_ffi._admin.table_admin import TableAdmin
from raftify_ffi.kit import SqliteStore
from support.harness import one_node


class Recorder:
    def __init__(self):
        self.commands = []

    def apply(self, command):
        self.commands.append(command)
        return b""

    def snapshot(self):
        return b""

    def restore(self, snapshot):
        pass


class Echo(Recorder):
    def query(self, data):
        return data


@pytest.mark.parametrize("make", [Recorder, Echo, SqliteStore])
async def test_it_sends_no_command_to_another_state_machine(tmp_path, make):
    store = make(tmp_path / "app.db") if make is SqliteStore else make()
    async with one_node(tmp_path, store) as raft, RaftServiceClient.connect(raft.addr) as client:
        with pytest.raises(Refused, match="cannot show its tables") as raised:
            await TableAdmin(client).delete("users", b"key")
    assert raised.value.code == "raftify.unsupported"
    assert getattr(store, "commands", []) == []
