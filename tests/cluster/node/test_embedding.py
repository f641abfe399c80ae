"""A node in a process that has its own life, and what it tells a developer who changes the program."""

import builtins
import gc
import logging
import traceback

import pytest

from raftify_ffi import (
    DirectoryInUse,
    InitialRole,
    InvalidArgument,
    MachineFailed,
    Peer,
    Raft,
    RaftServiceClient,
    RaftTimeout,
    Replicated,
    command,
    connect_blocking,
    query,
    run,
)
from support.harness import free_addrs, one_node, quick_config
from support.polling import TIMEOUT, until
from support.state_machines.accounts import Accounts
from support.state_machines.stores import KeyValue


def define(has_reset=False, version=1):
    class Total(Replicated, version=version):
        value: int = 0

        @command
        def add(self, amount: int) -> int:
            self.value += amount
            return self.value

        @query
        def get(self) -> int:
            return self.value

        def plain(self):
            pass

        if has_reset:

            @command(since=version if version > 1 else None)
            def reset(self) -> None:
                self.value = 0

    return Total


def warnings_in(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


async def test_a_class_that_is_defined_again_calls_the_running_definition(tmp_path, caplog):
    async with one_node(tmp_path, define()()) as raft:
        again = define(has_reset=True)
        assert [await raft.call(again.add, 2), await raft.call(again.get)] == [2, 2]
        (warning,) = warnings_in(caplog)
        assert "Total was defined again" in warning
        with pytest.raises(InvalidArgument, match=r"defined again.*start it again"):
            await raft.call(again.reset)
        with pytest.raises(InvalidArgument, match="decorate it with @command"):
            await raft.call(again.plain)


@pytest.mark.parametrize("has_snapshot", [True, False])
async def test_an_added_command_is_reported_once_with_advice_that_works(tmp_path, caplog, has_snapshot):
    first, changed, declared = define(), define(True), define(True, version=2)
    async with one_node(tmp_path, first(), shutdown_snapshot_timeout=60 * has_snapshot) as raft:
        await raft.call(first.add, 1)
    with pytest.raises(MachineFailed) as failure:
        async with Raft.build(1, raft.addr, changed(), config=quick_config(tmp_path)) as raft:
            await raft.call(changed.add, 1)
    printed = "".join(traceback.format_exception(failure.value))
    assert printed.count("does not match") == (printed + caplog.text).count("Traceback") == 1
    assert f"delete {tmp_path}/node-1" in printed and "raft.set_version(2)" in printed
    # A node that has started may have no caller, so it logs why it stops.
    assert caplog.text.count("does not match") == (not has_snapshot)
    async with one_node(tmp_path, declared()) as raft:
        await raft.set_version(2)
        assert await raft.call(declared.get) == 1
        await raft.call(declared.reset)


async def test_ignored_and_empty_peers_get_a_warning(tmp_path, caplog):
    peers = dict(enumerate(free_addrs(2), 1))
    async with Raft.build(1, peers[1], Accounts(), quick_config(tmp_path)) as raft:
        await raft.call(Accounts.deposit, "ann")
    assert not warnings_in(caplog)
    listed = {**peers, 2: Peer(peers[2], InitialRole.LEARNER)}
    async with Raft.build(1, peers[1], Accounts(), quick_config(tmp_path), listed) as raft:
        assert f"member add {peers[1]} 2 {peers[2]} --learner" in warnings_in(caplog)[0]
        async with Raft.build(2, peers[2], Accounts(), quick_config(tmp_path), peers) as second:
            await until(lambda: any(text.startswith("a cluster already exists") for text in warnings_in(caplog)))
            await raft.members.add(2, peers[2])
            assert await second.call(Accounts.deposit, "ann") == 2
    async with Raft.build(1, peers[1], Accounts(), quick_config(tmp_path / "new"), {}):
        assert "waiting to join a cluster" in warnings_in(caplog)[-1]


async def test_a_node_outlives_its_reference_and_only_a_notebook_replaces_it(tmp_path, monkeypatch):
    (addr,), config = free_addrs(1), quick_config(tmp_path)
    await Raft.build(1, addr, Accounts(), config).run()
    gc.collect()
    async with RaftServiceClient(addr) as client:
        assert await client.within(TIMEOUT).call(Accounts.deposit, "ann") == 1
    with pytest.raises(DirectoryInUse, match="restart the process if you have no reference"):
        await Raft.build(1, addr, Accounts(), config).run()
    monkeypatch.setattr(builtins, "get_ipython", object, raising=False)
    with pytest.raises(DirectoryInUse):
        await Raft.build(1, free_addrs(1)[0], Accounts(), config).run()
    async with Raft.build(1, addr, Accounts(), config) as raft:
        assert await raft.call(Accounts.deposit, "ann") == 2
        with (
            connect_blocking(addr) as client,
            pytest.raises(RaftTimeout, match=r"on which a node runs.*build_blocking"),
        ):
            client.within(1).call(Accounts.deposit, "ann")


def test_run_shows_where_the_store_failed_during_its_start(tmp_path, caplog):
    class Broken(KeyValue):
        def restore(self, snapshot):
            raise KeyError("missing")

    with Raft.build_blocking(1, free_addrs(1)[0], KeyValue(), quick_config(tmp_path)) as raft:
        raft.propose(b"a=1")
        raft.snapshot()
    with pytest.raises(SystemExit, match="did not start: restore failed"):
        run(Broken(), nodes={1: raft.addr}, node_id=1, config=quick_config(tmp_path))
    assert caplog.text.count("Traceback") == caplog.text.count('raise KeyError("missing")') == 1


async def test_a_changed_command_is_logged_once(tmp_path, caplog):
    class Doubling(Replicated, name="Total"):
        value: int = 0

        @command
        def add(self, amount: int) -> int:
            self.value += 2 * amount
            return self.value

    caplog.set_level(logging.INFO, "raftify")
    for cls in (define(), Doubling):
        async with one_node(tmp_path, cls(), shutdown_snapshot_timeout=0) as raft:
            await raft.call(cls.add, 1)
    assert caplog.text.count("the code of Total.add has changed") == 1
