"""State machines that are classes, on real nodes: what a command comes to follows from the state and its entry alone."""

import asyncio
import itertools
import logging
import random
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
import pytest

from raftify_ffi import (
    ApplyError,
    InvalidArgument,
    MachineFailed,
    Raft,
    RaftServiceClient,
    RaftTimeout,
    Refused,
    Replicated,
    SnapshotFailed,
    StateDiverged,
    WrongDirectory,
    command,
)
from raftify_ffi.testing import RaftClusters
from support.harness import free_addrs, nodes_in_one_loop, one_node, quick_config, wait_settled
from support.plugins.deadlines import times_out
from support.polling import TIMEOUT
from support.state_machines.accounts import Accounts
from support.state_machines.stores import KeyValue


async def test_members_call_commands_and_queries(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Accounts) as rafts:
        for raft in rafts:
            await raft.call(Accounts.deposit, "ann", amount=10)
        before = await rafts[0].call(Accounts.place)
        assert [await raft.call(Accounts.total) for raft in rafts] == [30, 30, 30]
        assert await rafts[0].call(Accounts.place) == before, "a query is no entry of the log"
        assert await rafts[0].within(10.0).call(Accounts.total, least=31) == 0
        with pytest.raises(RaftTimeout):
            await rafts[0].within(0.0).call(Accounts.deposit, "ann")


@pytest.mark.parametrize("on_apply_error", ["reply", "stop"])
async def test_a_refusal_is_an_answer_with_code_and_data(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, on_apply_error: str
) -> None:
    caplog.set_level(logging.DEBUG, "raftify")
    async with nodes_in_one_loop(tmp_path, 3, Accounts, on_apply_error=on_apply_error) as rafts:
        await rafts[0].call(Accounts.deposit, "ann", 3)

        async def from_another_loop() -> None:
            assert await rafts[0].call(Accounts.total) == 3
            await rafts[0].call(Accounts.withdraw, "ann", 5)

        async with RaftServiceClient.connect(rafts[1].addr) as client:
            for call in (
                *(raft.call(Accounts.withdraw, "ann", 5) for raft in rafts),
                client.call(Accounts.withdraw, "ann", 5),
                asyncio.to_thread(asyncio.run, from_another_loop()),
            ):
                with pytest.raises(Refused) as caught:
                    await call
                error = caught.value
                assert (str(error), error.code, error.data) == ("not enough money", "poor", {"has": 3})
                assert error.committed is True and error.retryable is False and error.__cause__ is None
        assert await rafts[2].call(Accounts.total) == 3
    assert "not enough money" not in caplog.text


async def test_a_mistake_in_a_command_is_its_outcome_on_every_node(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Accounts, verify_results=True) as rafts:
        for number, (what, said) in enumerate(
            [
                (
                    "text",
                    r"odd was applied, but its return value \(str\) does not match its return annotation: Expected `int`, got `str`",
                ),
                ("stray", "odd sets cache, which is not declared; add `cache: <type>` to Accounts"),
                ("ours", "AttributeError: "),
                ("stray and more", "KeyError: 'stray and more'"),
            ],
            start=1,
        ):
            with pytest.raises(ApplyError, match=said) as caught:
                await rafts[number % 3].call(Accounts.odd, what)
            assert caught.value.committed is True and not isinstance(caught.value, Refused)
            for raft in rafts:
                assert await raft.call(Accounts.all) == {"odd": number}
                assert not hasattr(raft.store, "cache")


async def test_arguments_and_results_are_copies(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Accounts) as rafts:
        given = {"ann": 5}
        answer = await rafts[0].call(Accounts.put, given)
        given["ann"] = answer["ann"] = 6
        (await rafts[0].call(Accounts.all)).clear()
        assert [await raft.call(Accounts.all) for raft in rafts] == [{"ann": 5}] * 3


async def test_the_first_state_is_that_of_the_founder_for_good(raft_cluster: RaftClusters) -> None:
    limits = itertools.count(1)
    cluster = await raft_cluster(lambda: Accounts(next(limits)))
    # Also for who reads before anything was called.
    (founder,) = {await node.raft.read(lambda store: store.limit) for node in cluster.nodes}
    for node in cluster.nodes:
        await node.raft.call(Accounts.deposit, "ann")
        assert node.store.limit == founder
    assert [await node.raft.call(Accounts.total) for node in cluster.nodes] == [3] * 3
    for _ in range(2):  # from the log, then from a snapshot
        await cluster.restart_all()
        for node in cluster.nodes:
            assert node.store.limit == founder
            assert await node.raft.call(Accounts.total) == 3
            await node.raft.snapshot()


@pytest.mark.parametrize("snapshot", [False, True])
async def test_a_node_that_joins_has_the_clusters_state_and_not_its_own(tmp_path: Path, snapshot: bool) -> None:
    async with one_node(tmp_path, Accounts(1), trailing_entries=0) as raft:
        await raft.call(Accounts.deposit, "ann", 5)
        if snapshot:
            await raft.snapshot()
        joined = await Raft.join_cluster(free_addrs(1)[0], Accounts(2), quick_config(tmp_path), seeds=[raft.addr])
        try:
            assert await joined.call(Accounts.deposit, "ann", 5) == 10
            assert joined.store.limit == 1
        finally:
            await joined.close()


async def test_a_moment_is_the_same_on_every_node_and_at_each_replay(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Accounts)
    told = [await node.raft.call(Accounts.note) for node in cluster.nodes]
    assert len({drawn for _, _, drawn, _ in told}) == len({text for *_, text in told}) == 3
    assert sorted(told) == told
    for node in cluster.nodes:
        assert await node.raft.call(Accounts.place) == told[-1][:2]
        assert node.store.log == told
        with pytest.raises(ApplyError, match="only available in commands") as caught:
            await node.raft.call(Accounts.draws)
        assert caught.value.committed is False
    first = cluster[1]
    await first.restart()
    assert await first.raft.call(Accounts.place) == told[-1][:2]
    assert first.store.log == told
    await first.raft.snapshot()
    await first.restart()
    assert first.store.log == told
    assert await first.raft.call(Accounts.place) == told[-1][:2]


async def test_no_log_is_cut_before_the_class_has_read_its_snapshot(tmp_path: Path) -> None:
    addr = free_addrs(1)[0]
    config = quick_config(tmp_path, trailing_entries=0)
    async with Raft.build(1, addr, Accounts(), config) as raft:
        await raft.call(Accounts.deposit, "ann", 5)
        await raft.call(Accounts.halve, "ann")
        before = raft.status.snapshot_index
        with pytest.raises(
            SnapshotFailed,
            match=r"Accounts\.balance holds a value that is not a valid dict\[str, int\]: Expected `int`, got `float`",
        ):
            await raft.snapshot()
        assert raft.status.snapshot_index == before
    async with Raft.build(1, addr, Accounts(), config) as raft:
        with pytest.raises(ApplyError, match="Expected `int`, got `float`"):
            await raft.call(Accounts.all)
        await raft.call(Accounts.put, {"ann": 2})
        assert (await raft.snapshot()).index > 0
    async with Raft.build(1, addr, Accounts(), config) as raft:
        assert await raft.call(Accounts.all) == {"ann": 2}


async def test_clients_call_commands_each_once(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Accounts) as rafts:
        # At once: the cluster may still be without its first state.
        async with RaftServiceClient.connect(*(raft.addr for raft in rafts)) as client:
            assert sorted(await asyncio.gather(*(client.call(Accounts.deposit, "ann") for _ in range(20)))) == list(
                range(1, 21)
            )
            leader = await wait_settled(rafts)
            calls = [asyncio.ensure_future(client.within(TIMEOUT).call(Accounts.deposit, "bob")) for _ in range(50)]
            await leader.transfer_leader()
            assert sorted(await asyncio.gather(*calls)) == list(range(1, 51))
            assert await client.call(Accounts.total) == 70
            with pytest.raises(InvalidArgument, match="Expected `int`, got `str`"):
                await client.call(Accounts.deposit, "ann", "5")  # type: ignore[arg-type]
        assert await rafts[0].call(Accounts.total) == 70


async def test_nodes_stay_alike_over_snapshots_restarts_and_changes_of_the_leader(raft_cluster: RaftClusters) -> None:
    limits = itertools.count(1)
    settings = {"snapshot_entries": 40, "trailing_entries": 0, "snapshot_bytes": 0}
    cluster = await raft_cluster(lambda: Accounts(next(limits)), **settings)
    done = 0

    async def work(seed: int) -> None:
        nonlocal done
        drawn = random.Random(seed)
        async with RaftServiceClient.connect(*cluster.addrs.values()) as client:
            for _ in range(60):
                who, amount = f"user{drawn.randrange(5)}", drawn.randrange(1, 9)
                with suppress(Refused):
                    if drawn.random() < 0.4:
                        await client.within(TIMEOUT).call(Accounts.withdraw, who, amount)
                        done -= amount
                    else:
                        await client.within(TIMEOUT).call(Accounts.deposit, who, amount)
                        done += amount
                await client.within(TIMEOUT).call(Accounts.note)

    working = asyncio.gather(*map(work, range(4)))
    for number in (1, 2, 3, 1):
        await cluster[number].stop()
        await cluster[number].start()
    await working
    assert [await node.raft.within(TIMEOUT).call(Accounts.total) for node in cluster.nodes] == [done] * 3
    assert await cluster.states_equal()
    log = cluster[1].store.log
    assert len(log) == 240 and len({line[3] for line in log}) == 240


async def test_a_call_of_another_language_is_checked_on_each_node(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Accounts) as rafts:
        await rafts[0].call(Accounts.deposit, "ann", 5)
        written = msgspec.msgpack.encode(["Accounts", 1, "withdraw", {"amount": 2, "who": "ann"}])
        assert await rafts[1].propose(written) == b"\x03"
        refused: list[tuple[Any, str]] = [
            (["Accounts", 1, "withdraw", {"who": "ann"}], "missing required field `amount`"),
            (["Accounts", 1, "withdraw", {"who": "ann", "amount": 1, "to": 5}], "unknown field `to`"),
            (["Accounts", 1, "withdraw", {"who": "ann", "amount": "1"}], "Expected `int`, got `str`"),
            (["Accounts", 1, "withdraw", ["ann", 1]], "Expected `object`, got `array`"),
            (
                ["Accounts", 1, "total", {"least": 0}],
                "Accounts has no command 'total'; available commands: deposit, halve,",
            ),
            (["Locks", 1, "withdraw", {"who": "ann", "amount": 1}], "is Accounts, but the command is for Locks"),
            (["Accounts", 1, "withdraw", {"who": "ann", "amount": 1}, 5], "a path must be an array of names and keys"),
            (5, "a command must be encoded as"),
        ]
        for call, said in refused:
            with pytest.raises(Refused, match=said) as caught:
                await rafts[2].propose(msgspec.msgpack.encode(call))
            assert caught.value.code == "raftify.wrong_call"
        with pytest.raises(Refused, match="was called with version 2, but version 1 is active") as caught:
            await rafts[2].propose(msgspec.msgpack.encode(["Accounts", 2, "withdraw", {"who": "ann", "amount": 1}]))
        assert (caught.value.code, caught.value.data) == ("raftify.version", {"version": 1})
        for junk in (b"", b"\xc1", b"\x91" * 100_000):
            with pytest.raises(ApplyError):
                await rafts[2].propose(junk)
        assert [await raft.call(Accounts.total) for raft in rafts] == [3] * 3


async def test_a_class_with_other_commands_stops_and_names_the_difference(tmp_path: Path) -> None:
    class Bank(Accounts, name="Accounts"):
        """The same under another name."""

    class Changed(Accounts, name="Accounts"):
        @command
        def deposit(self, who: str, amount: float) -> int:  # type: ignore[override]
            return 0

    class More(Accounts, name="Accounts"):
        owner: str

        def __init__(self) -> None:
            super().__init__()
            self.owner = ""

    addr = free_addrs(1)[0]
    config = quick_config(tmp_path)
    async with Raft.build(1, addr, Accounts(), config) as raft:
        await raft.call(Accounts.deposit, "ann", 5)
    async with Raft.build(1, addr, Bank(), config) as renamed:
        assert await renamed.call(Bank.total) == 5

    class Longer(Accounts, name="Accounts"):
        @command
        def close(self, who: str) -> None: ...

    stopped: list[tuple[Replicated, str]] = [
        (Changed(), r"`Accounts.deposit\(amount\)` was int, and is now float; keep the old class.*version=2, before=…"),
        (More(), r"`Accounts.owner` was added; write `owner: Annotated\[str, Since\(2\)\] = …`"),
        (Longer(), r"the command `Accounts.close` was added; write `@command\(since=2\)`.*version=2"),
    ]
    for snapshot in (False, True):
        for store, said in stopped:
            node = Raft.build(1, addr, store, config)
            with pytest.raises(MachineFailed, match=said):
                await node.run()
                await node.wait()
        with pytest.raises(WrongDirectory, match=r"log_dir.*`class Other\(…, name='Accounts'\)`"):
            await Raft.build(1, addr, type("Other", (Accounts,), {})(), config).run()
        if not snapshot:
            async with Raft.build(1, addr, Accounts(), config) as raft:
                await raft.call(Accounts.deposit, "ann", 5)
                await raft.snapshot()


async def test_a_log_of_another_program_is_not_begun_in(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # The check at startup does not cover data that arrives from a peer.
    monkeypatch.setattr("raftify_ffi._bridge.open_node.check_directory", lambda directory, kind: None)
    addr = free_addrs(1)[0]
    async with Raft.build(1, addr, KeyValue(), quick_config(tmp_path, shutdown_snapshot_timeout=0)) as other:
        await other.propose(b"a=1")
    async with Raft.build(1, addr, Accounts(), quick_config(tmp_path)) as raft:
        reason = "belongs to another application, so Accounts cannot use the log"
        await times_out(lambda timeout: raft.within(timeout).call(Accounts.total), RaftTimeout, reason)
        with pytest.raises(SnapshotFailed, match="belongs to another application"):
            await raft.snapshot()
    async with Raft.build(1, addr, KeyValue(), quick_config(tmp_path)) as other:
        assert await other.read(lambda store: store.data) == {"a": "1"}
        await other.snapshot()
    node = Raft.build(1, addr, Accounts(), quick_config(tmp_path))
    with pytest.raises(MachineFailed, match="not written by a Replicated class"):
        await node.run()


async def test_whether_a_command_was_refused_is_compared_between_nodes(raft_cluster: RaftClusters) -> None:
    """Without `verify_results`, too."""
    strange: list[Accounts] = []

    class Moody(Accounts):
        @command
        def take(self) -> int:
            if self in strange:
                raise Refused("not here")
            return 5

    cluster = await raft_cluster(Moody)
    leader, other = cluster.leader.raft, cluster.followers[0].raft
    strange.append(other.store)
    await leader.call(Moody.take)
    with pytest.raises(StateDiverged):
        await other.wait()
    assert await leader.call(Moody.take) == 5
