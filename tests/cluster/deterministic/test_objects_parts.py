"""Fields that are objects of other `Replicated` classes: their commands are called with a path, and are
ordinary methods for the commands of the class around them."""

import asyncio
import random
from pathlib import Path

import pytest
from msgspec import msgpack

from raftify_ffi import (
    InvalidArgument,
    RaftServiceClient,
    Refused,
    Replicated,
    command,
    query,
)
from raftify_ffi.testing import CheckFailed, RaftClusters, at, call, check
from support.harness import nodes_in_one_loop
from support.polling import TIMEOUT
from support.replicated.objects_parts import WRONG
from support.state_machines.classes_with_parts import Account, Lock, Shelf, Shop


async def test_members_and_clients_call_the_parts_of_a_state(tmp_path: Path) -> None:
    async with (
        nodes_in_one_loop(tmp_path, 3, Shop, verify_results=True) as rafts,
        RaftServiceClient.connect(rafts[1].addr) as client,
    ):
        token = await rafts[0].at("locks", "report").call(Lock.claim, "ann", ttl=60.0)
        assert token is not None and token > 0
        assert await client.at("locks", "report").call(Lock.claim, "bob") is None
        assert await client.at("locks", "other").within(TIMEOUT).call(Lock.claim, "bob") is not None
        for raft in rafts:
            assert await raft.at("locks", "report").within(TIMEOUT).call(Lock.owner) == "ann"
            assert await raft.at("till").call(Lock.owner) is None
        await rafts[2].at("locks", "report").within(TIMEOUT, session=False).call(Lock.release, "ann")
        later = await client.at("locks", "report").call(Lock.claim, "bob")
        assert later is not None and later == await rafts[0].at("locks", "report").call(Lock.claim, "bob")
        # Parts within parts, and keys that are no text.
        assert await client.at("shelves", 5).call(Shelf.put, "tea") == 1
        assert await rafts[1].at("shelves", 5).call(Shelf.put, "milk") == 2
        assert await rafts[1].at("shelves", 5, "locks", (1, 2)).call(Lock.claim, "ann") is not None
        assert await client.at("shelves", 5, "door").call(Lock.claim, "cid") is not None
        for raft in rafts:
            assert await raft.at("shelves", 5, "locks", (1, 2)).call(Lock.owner) == "ann"
            assert await raft.at("shelves", 5, "door").call(Lock.owner) == "cid"


async def test_a_command_and_its_parts_are_one_entry(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Shop, verify_results=True) as rafts:
        await rafts[0].call(Shop.open, "ann")
        index, till, lock, is_one = await rafts[1].call(Shop.buy, "ann", 5)
        assert till == lock == index and is_one
        assert await rafts[2].at("accounts", "ann").call(Account.deposit, 1) == 6
        for raft in rafts:
            await raft.call(Shop.keys)
            assert raft.store.till.raft is raft.store.locks["ann"].raft is raft.store.raft


async def test_what_clients_and_other_languages_send_is_refused_by_every_node_alike(tmp_path: Path) -> None:
    async with (
        nodes_in_one_loop(tmp_path, 3, Shop, verify_results=True) as rafts,
        RaftServiceClient.connect(rafts[1].addr) as client,
    ):
        await rafts[0].call(Shop.open, "ann")
        for path, method, arguments, said in WRONG:
            with pytest.raises(Refused, match=said) as caught:
                await client.at(*path).call(method, *arguments)
            assert (caught.value.code, caught.value.committed) == ("raftify.wrong_call", False)
        with pytest.raises(Refused, match=r"for Lock, which is the part Shop\.till; call it with at"):
            await client.call(Lock.claim, "ann")
        claim = {"owner": "ann", "ttl": 5.0}
        for entry, said in (
            (["Lock", 1, "claim", claim, []], "the path must not be empty"),
            (["Lock", 1, "claim", claim, "till"], "a path must be an array"),
            (["Lock", 1, "claim", claim, ["till"], 5], "at most length 5, got 6"),
            (["Lock", 1, "nothing", claim, ["till"]], "Lock has no command 'nothing'"),
            (["Lock", 2, "claim", claim, ["till"]], "called with version 2, but version 1 is active"),
            (["Lock", 1, "claim", {"owner": "ann"}, ["till"]], "missing required field `ttl`"),
            (["Shop", 1, "till.claim", claim], r"Shop has no command 'till\.claim'"),
        ):
            with pytest.raises(Refused, match=said) as caught:
                await rafts[2].propose(msgpack.encode(entry))
            assert caught.value.committed is False
        # An array in its longest form is one, too.
        entry = b"\xdd\x00\x00\x00\x05" + msgpack.encode(["Lock", 1, "claim", claim, ["till"]])[1:]
        assert msgpack.decode(await rafts[2].propose(entry)) > 0
        assert [await raft.at("till").call(Lock.owner) for raft in rafts] == ["ann"] * 3


async def test_parts_stay_alike_over_snapshots_restarts_and_changes_of_the_leader(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Shop, snapshot_entries=40, trailing_entries=0, snapshot_bytes=0)
    put = 0

    async def work(seed: int) -> None:
        nonlocal put
        drawn = random.Random(seed)
        async with RaftServiceClient.connect(*cluster.addrs.values()) as client:
            for _ in range(60):
                shelf, owner = client.at("shelves", drawn.randrange(3)), f"owner{seed}"
                await shelf.within(TIMEOUT).call(Shelf.put, owner)
                put += 1
                lock = client.at("locks", str(drawn.randrange(5))).within(TIMEOUT)
                await lock.call(Lock.claim, owner)
                if drawn.random() < 0.7:
                    await lock.call(Lock.release, owner)

    working = asyncio.gather(*map(work, range(4)))
    for number in (1, 2, 3, 1):
        await cluster[number].stop()
        await cluster[number].start()
    await working
    assert await cluster.states_equal()
    assert sum(len(shelf.items) for shelf in cluster[1].store.shelves.values()) == put == 240
    assert await cluster.at("till").call(Lock.claim, "ann") is not None
    await cluster.restart_all()
    assert await cluster.at("till").within(TIMEOUT).call(Lock.owner) == "ann"


class Odd(Replicated):
    """A part with the classic mistakes."""

    names: set[str]
    log: list[str]

    def __init__(self) -> None:
        self.names, self.log = set(), []

    @command
    def add(self, name: str) -> None:
        self.names.add(name)

    @command
    def order(self) -> None:
        self.log = list(self.names)

    @command
    def keep(self) -> None:
        self.cache = 5

    @query
    def clear(self) -> int:
        self.log.clear()
        return 0


class Odds(Replicated):
    odds: dict[str, Odd]

    def __init__(self) -> None:
        self.odds = {}

    @command
    def twice(self, one: str, other: str) -> None:
        self.odds[other] = self.odds[one]


@pytest.mark.deep
def test_check_knows_parts() -> None:
    check(
        Shop,
        commands=[
            call(Shop.open, "ann"),
            at("locks", "a").call(Lock.claim, "ann"),
            at("locks", "a").call(Lock.owner),
            at("shelves", 5, "locks", (1, 2)).call(Lock.claim, "ann"),
            call(Shop.buy, "ann", 5),
            at("locks", "a").call(Lock.release, "ann"),
            at("locks", "a").call(Lock.release, "ann"),
        ],
    )
    add = [at("odds", "a").call(Odd.add, name) for name in ("ann", "bob", "cid", "dora")]
    with pytest.raises(CheckFailed, match=r"(?s)Odds\.odds\['a'\]\.log.*list\(self\.names\)") as caught:
        check(Odds, commands=[*add, at("odds", "a").call(Odd.order)])
    assert caught.value.script[-1] == "odds.odds['a'].order()"
    with pytest.raises(CheckFailed, match=r"odds\.odds\['a'\]\.clear\(\) is a query, but it changes the state"):
        check(Odds, commands=[*add[:1], at("odds", "a").call(Odd.order)])
    with pytest.raises(CheckFailed, match="the state references one object from two places"):
        check(Odds, commands=[*add[:1], call(Odds.twice, "a", "b"), *add[1:2]])
    with pytest.raises(InvalidArgument, match="Odds has no part 'x'"):
        check(Odds, commands=[at("x").call(Odd.order)])
