"""Versions of a state machine that is a class: a deploy changes nothing until somebody says so, and
every node changes at the same entry of the log."""

import asyncio
import json
from pathlib import Path

import pytest

from raftify_ffi import (
    ApplyError,
    FormatTooNew,
    InvalidArgument,
    MembershipError,
    Raft,
    RaftServiceClient,
    Refused,
    Replicated,
    cli_main,
    command,
    query,
)
from support.faults.rolling_deploys import load, switched, three
from support.harness import free_addrs, nodes_in_one_loop, one_node, quick_config
from support.polling import TIMEOUT, until


class Old(Replicated, name="Accounts"):
    """The program before the deploy, and the old class beside the new one after it."""

    balance: dict[str, int]

    def __init__(self) -> None:
        self.balance = {}

    @command
    def deposit(self, who: str, amount: int) -> int:
        self.balance[who] = self.balance.get(who, 0) + amount
        return self.balance[who]

    @command
    def touch(self) -> int:
        return 1

    @query
    def total(self) -> int:
        return sum(self.balance.values())


class New(Replicated, name="Accounts", version=2, before=Old):
    """The program of the deploy: amounts have a currency."""

    balance: dict[str, dict[str, int]]
    upgraded_at: int

    def __init__(self) -> None:
        self.balance = {"made by": {"__init__": 1}}
        self.upgraded_at = 0

    def upgrade(self, old: Old) -> None:
        self.balance = {who: {"EUR": amount} for who, amount in old.balance.items()}
        self.upgraded_at = self.raft.index

    @command
    def deposit(self, who: str, amount: int, currency: str = "EUR") -> int:
        purse = self.balance.setdefault(who, {})
        purse[currency] = purse.get(currency, 0) + amount
        return purse[currency]

    @command
    def touch(self) -> int:
        return 2

    @command
    def close(self, who: str) -> None:
        del self.balance[who]

    @query
    def total(self) -> int:
        return sum(sum(purse.values()) for purse in self.balance.values())


async def test_a_rolling_deploy_changes_nothing_until_somebody_says_so(tmp_path: Path) -> None:
    async with three(tmp_path, Old) as nodes:
        await nodes.rafts[1].call(Old.deposit, "ann", 5)
        await nodes.deploy(New)
        for raft in nodes.rafts.values():
            assert await raft.call(New.touch) == 1
            assert await raft.call(New.total) == 5
            assert isinstance(raft.store, Old)
            with pytest.raises(Refused, match=r"close.* does not exist in version 1 of Accounts") as caught:
                await raft.call(New.close, "ann")
            assert caught.value.committed is False
        # The old program may come back.
        await nodes.deploy(Old)
        assert [await raft.call(Old.deposit, "ann", 1) for raft in nodes.rafts.values()] == [6, 7, 8]
        with pytest.raises(
            MembershipError, match="not support version 2 of the state machine; run the new application"
        ):
            await nodes.rafts[1].set_version(2)
        await nodes.deploy(New)
        await switched(nodes.rafts[2])
        assert [await raft.call(New.touch) for raft in nodes.rafts.values()] == [2, 2, 2]
        for raft in nodes.rafts.values():
            assert await raft.call(New.total) == 8
            assert raft.store.balance == {"ann": {"EUR": 8}}
            assert raft.store.upgraded_at == nodes.rafts[1].store.upgraded_at > 0


@pytest.mark.parametrize("snapshot", ["none", "before", "after"])
async def test_a_replay_runs_each_command_in_the_version_of_its_time(tmp_path: Path, snapshot: str) -> None:
    addr, config = free_addrs(1)[0], quick_config(tmp_path, trailing_entries=0)
    async with Raft.build(1, addr, Old(), config) as raft:
        await raft.call(Old.deposit, "ann", 5)
    async with Raft.build(1, addr, New(), config) as raft:
        if snapshot == "before":
            await raft.snapshot()
        await raft.call(New.deposit, "ann", 1)
        await switched(raft)
        await raft.call(New.deposit, "ann", 3, "USD")
        if snapshot == "after":
            await raft.snapshot()
        state = raft.store.balance, raft.store.upgraded_at
        assert state[0] == {"ann": {"EUR": 6, "USD": 3}}
    async with Raft.build(1, addr, New(), config) as raft:
        assert await raft.call(New.total) == 9
        assert (raft.store.balance, raft.store.upgraded_at) == state


async def test_a_member_that_is_too_old_stores_and_votes_and_neither_serves_nor_leads(tmp_path: Path) -> None:
    async with three(tmp_path, New, changed_code="report") as nodes:
        # A new cluster begins with the newest version.
        assert await nodes.rafts[1].call(New.touch) == 2
        old = await nodes.start(1, Old)
        for call in (old.call(Old.touch), old.call(Old.total), old.read(lambda store: store.balance)):
            with pytest.raises(
                FormatTooNew, match="cannot serve requests: version 2 of the state machine is active"
            ) as caught:
                await call
            assert caught.value.committed is False
        assert old.status.error is not None and "run the new application on this node" in old.status.error
        # Its vote and its disk still count: with it two of three are a majority.
        await nodes.rafts[3].close()
        served = nodes.rafts[2]
        assert await served.within(TIMEOUT).call(New.deposit, "ann", 5) == 5
        await until(lambda: served.status.role == "leader")
        again = await nodes.start(1, New)
        assert await again.call(New.total) == 6


async def test_a_member_that_comes_back_with_the_old_program_goes_on_with_the_new_one(tmp_path: Path) -> None:
    async with three(tmp_path, Old, changed_code="report") as nodes:
        await nodes.rafts[1].call(Old.deposit, "ann", 5)
        await nodes.deploy(New)
        await nodes.rafts[3].close()
        # A member counts as away once it has been silent for longer than an election takes.
        await until(
            lambda: (
                not nodes.rafts[1].status.peers[3].connected and (nodes.rafts[1].status.peers[3].last_seen or 0) >= 7
            )
        )
        # Nobody knows with which program it will come back.
        with pytest.raises(MembershipError, match="node 3, so its version is unknown; start it, or remove the member"):
            await nodes.rafts[1].set_version(2)
        await nodes.start(3, New)
        await switched(nodes.rafts[1])
        old = await nodes.start(3, Old)
        with pytest.raises(FormatTooNew, match="version 2 of the state machine is active since index"):
            await old.call(Old.total)
        again = await nodes.start(3, New)
        assert await again.call(New.total) == 5


async def test_a_node_joins_with_the_new_program_and_not_with_the_old_one(tmp_path: Path) -> None:
    async with one_node(tmp_path, New(), trailing_entries=0) as raft:
        await raft.call(New.deposit, "ann", 5)
        await raft.snapshot()
        with pytest.raises(MembershipError, match="supports version 1; run the new application"):
            await Raft.join_cluster(free_addrs(1)[0], Old(), quick_config(tmp_path), seeds=[raft.addr])
        new = await Raft.join_cluster(free_addrs(1)[0], New(), quick_config(tmp_path), seeds=[raft.addr])
        try:
            assert await new.call(New.total) == 6
        finally:
            await new.close()


async def test_a_class_without_the_one_before_does_not_serve_too_early(tmp_path: Path) -> None:
    class Alone(Replicated, name="Accounts", version=2):
        balance: dict[str, dict[str, int]]
        upgraded_at: int

        def __init__(self) -> None:
            self.balance, self.upgraded_at = {}, 0

        @query
        def total(self) -> int:
            return 0

    addr, config = free_addrs(1)[0], quick_config(tmp_path)
    async with Raft.build(1, addr, Old(), config) as raft:
        await raft.call(Old.deposit, "ann", 5)
    async with Raft.build(1, addr, Alone(), config) as raft:
        with pytest.raises(FormatTooNew, match=r"must apply commands of version 1 .* `before=`"):
            await raft.call(Alone.total)


async def test_a_rolling_deploy_under_load_loses_no_command_and_runs_each_in_one_version(tmp_path: Path) -> None:
    """Forwards, back and forwards again, with snapshots on some members."""
    async with three(tmp_path, Old, trailing_entries=0, snapshot_entries=60) as nodes:
        await nodes.rafts[1].call(Old.touch)
        async with load(nodes, lambda raft, number: raft.call(Old.deposit, str(number), 1)) as done:
            await nodes.deploy(New)
            await nodes.deploy(Old)
            await nodes.deploy(New)
            await nodes.rafts[1].snapshot()
            await switched(nodes.rafts[2])
            before = len(done)
            await until(lambda: len(done) >= before + 30)
            await nodes.rafts[3].snapshot()
            await nodes.deploy(New)
        states = [await raft.read(lambda store: (store.balance, store.upgraded_at)) for raft in nodes.rafts.values()]
        assert states[0] == states[1] == states[2]
        balance, upgraded_at = states[0]
        assert upgraded_at > 0
        assert all(purse == {"EUR": 1} for purse in balance.values()), "none was applied twice"
        assert {str(number) for number in done} <= balance.keys()


async def test_commands_alone_are_added_without_the_old_class(tmp_path: Path) -> None:
    class Second(Replicated, name="Count", version=2):
        value: int

        def __init__(self) -> None:
            self.value = 0

        @command
        def add(self) -> int:
            self.value += 1
            return self.value

        @command(since=2)
        def reset(self) -> int:
            self.value = 0
            return self.value

    class First(Replicated, name="Count"):
        value: int

        def __init__(self) -> None:
            self.value = 0

        @command
        def add(self) -> int:
            self.value += 1
            return self.value

    addr, config = free_addrs(1)[0], quick_config(tmp_path)
    async with Raft.build(1, addr, First(), config) as raft:
        assert await raft.call(First.add) == 1
    async with Raft.build(1, addr, Second(), config) as raft:
        with pytest.raises(Refused, match="reset"):
            await raft.call(Second.reset)
        assert await raft.call(Second.add) == 2
        await switched(raft)
        assert await raft.call(Second.add) == 3
        assert await raft.call(Second.reset) == 0


async def test_a_new_version_sets_itself_where_the_class_says_so(tmp_path: Path) -> None:
    class Auto(New, name="Accounts", version=2, before=Old, activate="auto"):
        def upgrade(self, old: Old) -> None:
            New.upgrade(self, old)  # type: ignore[misc]

    async with three(tmp_path, Old) as nodes:
        await nodes.rafts[1].call(Old.deposit, "ann", 5)
        await nodes.start(1, Auto)
        await nodes.start(2, Auto)
        assert await nodes.rafts[1].call(Auto.touch) == 1
        await nodes.start(3, Auto)
        while await nodes.rafts[1].call(Auto.touch) != 2:
            await asyncio.sleep(0.05)
        assert await nodes.rafts[3].call(Auto.total) == 5


async def test_an_upgrade_that_fails_leaves_the_old_class_in_use_until_it_is_mended(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    class Wrong(Replicated, name="Accounts", version=2, before=Old):
        balance: dict[str, dict[str, int]]
        upgraded_at: int

        def __init__(self) -> None:
            self.balance, self.upgraded_at = {}, 0

        def upgrade(self, old: Old) -> None:
            self.balance, self.upgraded_at = old.balance, 0  # type: ignore[assignment]

        @command
        def deposit(self, who: str, amount: int, currency: str = "EUR") -> int:
            return 0

        @command
        def touch(self) -> int:
            return 2

        @command
        def close(self, who: str) -> None: ...

    async with nodes_in_one_loop(tmp_path, 1, Old) as (raft,):
        await raft.call(Old.deposit, "ann", 5)
        addr = raft.addr
    async with Raft.build(1, addr, Wrong(), quick_config(tmp_path)) as raft:
        with pytest.raises(
            ApplyError, match=r"version 1 of Accounts stays active: .*balance holds a value that is not"
        ):
            await switched(raft)
        assert await raft.call(Old.deposit, "ann", 1) == 6
        await asyncio.to_thread(asyncio.run, cli_main(["raftify_cli", "version", "show", addr]))
        shown = json.loads(capsys.readouterr().out)
        assert (shown["refused_by"], shown["older_needed_by"]) == ([1], [1])
        versions = raft.status.versions
        assert versions is not None and versions.refused
        # A mended program must not meet the entry again: it would not fail there.
        await until(lambda: raft.status.snapshot_index >= versions.since_index)
    async with Raft.build(1, addr, New(), quick_config(tmp_path)) as raft:
        assert await raft.call(Old.touch) == 1
        await raft.set_version(2)
        assert (await raft.call(New.touch), await raft.call(New.total)) == (2, 6)


async def test_two_set_versions_at_once_and_one_counts(tmp_path: Path) -> None:
    async with three(tmp_path, Old) as nodes:
        await nodes.rafts[1].call(Old.deposit, "ann", 5)
        await nodes.deploy(New)
        await asyncio.gather(*(switched(raft) for raft in nodes.rafts.values()))
        assert {await raft.read(lambda store: store.upgraded_at) for raft in nodes.rafts.values()} == {
            nodes.rafts[1].store.upgraded_at
        }
        for version, said in (
            (1, "versions cannot be downgraded"),
            (4, "the next one is 3"),
            (3, "not support version 3"),
        ):
            with pytest.raises(MembershipError, match=said):
                await nodes.rafts[1].set_version(version)


async def test_clients_of_either_program_go_on(tmp_path: Path) -> None:
    addr, config = free_addrs(1)[0], quick_config(tmp_path)
    async with Raft.build(1, addr, Old(), config) as raft:
        await raft.call(Old.deposit, "ann", 5)
    async with (
        Raft.build(1, addr, New(), config) as raft,
        RaftServiceClient.connect(addr) as old,
        RaftServiceClient.connect(addr) as new,
    ):
        assert await old.call(Old.deposit, "ann", 1) == 6
        assert await new.call(New.deposit, "ann", 1) == 7
        for caller in (new, raft):
            with pytest.raises(InvalidArgument, match="the active version of Accounts is 1, not 2"):
                await caller.call(New.deposit, "ann", 1, "USD")
        with pytest.raises(Refused, match="version 1 is active"):
            await new.call(New.close, "ann")
        await switched(raft)
        assert (await old.call(Old.touch), await new.call(New.touch)) == (2, 2)
        assert await new.call(New.deposit, "ann", 1, "USD") == 1
        with pytest.raises(Refused, match="it changed in version 2; upgrade the application") as caught:
            await old.call(Old.deposit, "ann", 1)
        assert (caught.value.committed, caught.value.code) == (False, "raftify.version")
        await new.call(New.close, "ann")


async def test_the_command_line_sets_and_shows_versions(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    # With "refuse", a snapshot would immediately follow the activation.
    addr, config = free_addrs(1)[0], quick_config(tmp_path, changed_code="report")
    async with Raft.build(1, addr, Old(), config) as raft:
        await raft.call(Old.deposit, "ann", 5)
    async with Raft.build(1, addr, New(), config) as raft:
        await raft.call(Old.touch)

        async def cli(*words: str) -> str:
            await asyncio.to_thread(asyncio.run, cli_main(["raftify_cli", *words]))
            return capsys.readouterr().out

        assert "version 2 is active" in await cli("version", "set", addr, "2")
        shown = json.loads(await cli("version", "show", addr))
        assert (shown["version"], shown["older_needed_by"]) == (2, [1])
        assert shown["members"] == [{"id": 1, "knows": [1, 2], "snapshot_index": raft.status.snapshot_index}]
        await raft.snapshot()
        assert json.loads(await cli("version", "show", addr))["older_needed_by"] == []


def test_a_class_says_what_is_missing_for_its_version() -> None:
    def define(text: str) -> None:
        exec(text, {"Replicated": Replicated, "command": command, "Old": Old, "New": New, "Raft": Raft})

    for text, said in (
        ("class A(Replicated, version=0): pass", "version must be an integer of at least 1"),
        ("class A(Replicated, version=2, before=Old): pass", r"write `class Old\(…, name='A'\)`"),
        (
            "class A(Replicated, name='Accounts', version=3, before=Old): pass",
            "Old has version 1, so this class must have version 2",
        ),
        ("class A(Replicated, version=2, before=int): pass", "a subclass of Replicated"),
        ("class A(Replicated, activate='now'): pass", '"auto" or omitted'),
        ("class A(Replicated, name='raftify'): pass", "is reserved for the library"),
        (
            "class A(Replicated, name='Accounts', version=2, before=Old):\n x: int",
            r"A\.x is int, but does not exist in Old; define `def upgrade",
        ),
        (
            # As a part of another class it would be right.
            "class A(Replicated):\n @command(since=2)\n def f(self) -> None: pass\nRaft.build(1, 'a:1', A())",
            "declare the class with version=2",
        ),
        (
            "class A(Replicated, version=3):\n @command(since=2)\n def f(self) -> None: pass",
            "no command is marked with since=3. Mark what that version adds or changes",
        ),
        (
            "class A(Replicated, name='Accounts', version=2, before=Old):\n @command(since=2)\n def f(self) -> None: pass",
            "remove since=2",
        ),
    ):
        with pytest.raises(TypeError, match=said):
            define(text)
