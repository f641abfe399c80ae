"""Fields that are objects of other `Replicated` classes: their commands are called with a path, and are
ordinary methods for the commands of the class around them."""

from __future__ import annotations

import asyncio
import json
import random
from contextlib import suppress
from pathlib import Path
from typing import Any, Generic

import pytest
from cluster import nodes_in_one_loop, one_node
from msgspec import msgpack
from parts import Account, Lock, Shelf, Shop, Table, V

from raftify_ffi import (
    InvalidArgument,
    Raft,
    RaftServiceClient,
    Refused,
    Replicated,
    cli_main,
    command,
    query,
)
from raftify_ffi._replicated.replicated import interface_of
from raftify_ffi.testing import CheckFailed, RaftClusters, at, call, check


async def test_members_and_clients_call_the_parts_of_a_state(tmp_path: Path) -> None:
    async with (
        nodes_in_one_loop(tmp_path, 3, Shop, verify_results=True) as rafts,
        RaftServiceClient.connect(rafts[1].addr) as client,
    ):
        token = await rafts[0].at("locks", "report").call(Lock.claim, "ann", ttl=60.0)
        assert token is not None and token > 0
        assert await client.at("locks", "report").call(Lock.claim, "bob") is None
        assert await client.at("locks", "other").within(30.0).call(Lock.claim, "bob") is not None
        for raft in rafts:
            assert await raft.at("locks", "report").within(30.0).call(Lock.owner) == "ann"
            assert await raft.at("till").call(Lock.owner) is None
        await rafts[2].at("locks", "report").within(30.0, session=False).call(Lock.release, "ann")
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


class Sizes(Table[tuple[int, float]]): ...


class Twice(Table[V], Generic[V]):
    second: V | None

    def __init__(self) -> None:
        super().__init__()
        self.second = None

    @command
    def keep(self, value: V) -> None:
        self.second = value


class Names(Twice[str]): ...


class Tables(Replicated):
    sizes: Sizes
    names: dict[str, Names]

    def __init__(self) -> None:
        self.sizes, self.names = Sizes(), {}


async def test_a_part_is_written_once_for_values_of_any_type(tmp_path: Path) -> None:
    assert interface_of(Tables).described()["fields"] == {
        "names": "dict[str, Names]",
        "names.second": "dict[str, None | str]",
        "names.values": "dict[str, dict[str, str]]",
        "sizes": "Sizes",
        "sizes.values": "dict[str, tuple[int, float]]",
    }
    async with one_node(tmp_path, Tables()) as raft, RaftServiceClient.connect(raft.addr) as client:
        assert await raft.at("sizes").call(Sizes.put, "a", (5, 0.5)) is None
        assert await client.at("sizes").call(Sizes.put, "a", (6, 0.5)) == (5, 0.5)
        assert await raft.at("sizes").call(Sizes.get, "a") == (6, 0.5)
        await raft.at("names", "a").call(Names.keep, "ann")
        with pytest.raises(InvalidArgument, match="Expected `str`, got `int`"):
            await raft.at("names", "a").call(Names.put, "a", 5)  # type: ignore[arg-type]
        with pytest.raises(
            TypeError,
            match=r"Table does not bind the type parameter ~V; define a subclass .* `class Numbers\(Table\[int\]\)`",
        ):
            await client.at("sizes").call(Table.put, "a", (6, 0.5))
    with pytest.raises(TypeError, match="Table does not bind the type parameter ~V"):
        Raft.build(1, "127.0.0.1:1", Table())


async def test_a_command_and_its_parts_are_one_entry(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Shop, verify_results=True) as rafts:
        await rafts[0].call(Shop.open, "ann")
        index, till, lock, is_one = await rafts[1].call(Shop.buy, "ann", 5)
        assert till == lock == index and is_one
        assert await rafts[2].at("accounts", "ann").call(Account.deposit, 1) == 6
        for raft in rafts:
            await raft.call(Shop.keys)
            assert raft.store.till.raft is raft.store.locks["ann"].raft is raft.store.raft


def test_without_a_cluster_a_part_belongs_to_the_object_around_it() -> None:
    shop = Shop()
    first = shop.till.claim("ann")
    shop.till.release("ann")
    shop.open("ann")
    index, till, lock, is_one = shop.buy("ann", 5)
    assert first is not None and index == till == lock and index > first and is_one
    shop.raft.now += 60
    later = shop.till.claim("bob")
    assert later is not None and later > index, "the claim of ann has run out, and no index comes twice"
    assert shop.accounts["ann"].balance == 5


async def test_a_part_begins_with_its_first_command_and_ends_when_it_is_false(tmp_path: Path) -> None:
    async with one_node(tmp_path, Shop()) as raft:
        assert await raft.at("locks", "a").call(Lock.owner) is None
        with pytest.raises(Refused, match="you do not hold it"):
            await raft.at("locks", "a").call(Lock.release, "ann")
        assert await raft.call(Shop.keys) == ([], [], [])
        await raft.at("locks", "a").call(Lock.claim, "ann")
        await raft.at("locks", "b").call(Lock.claim, "ann")
        assert await raft.call(Shop.keys) == (["a", "b"], [], [])
        await raft.at("locks", "a").call(Lock.release, "ann")
        # What has no truth of its own stays.
        await raft.at("shelves", 1, "door").call(Lock.claim, "ann")
        await raft.at("shelves", 1, "door").call(Lock.release, "ann")
        assert await raft.call(Shop.keys) == (["b"], [], [1])


async def test_a_part_that_has_to_be_opened_is_not_made_by_a_call(tmp_path: Path) -> None:
    async with one_node(tmp_path, Shop()) as raft, RaftServiceClient.connect(raft.addr) as client:
        await raft.call(Shop.open, "ann")
        for place in (raft.at("accounts", "bob"), client.at("accounts", "bob")):
            with pytest.raises(Refused, match="no part with this key") as caught:
                await place.call(Account.deposit, 5)
            assert (caught.value.code, caught.value.committed) == ("raftify.no_part", False)

        done = 0

        async def deposit(place: Any) -> None:
            nonlocal done
            for _ in range(20):
                with suppress(Refused):
                    await place.call(Account.deposit, 1)
                    done += 1

        async def reopen() -> None:
            for _ in range(10):
                await raft.call(Shop.close, "ann")
                await raft.call(Shop.open, "ann")

        # Each deposit comes before the account is closed, or is refused.
        await asyncio.gather(deposit(raft.at("accounts", "ann")), deposit(client.at("accounts", "ann")), reopen())
        assert done > 0
        assert await raft.at("accounts", "ann").call(Account.deposit, 0) <= done


WRONG: list[tuple[tuple[Any, ...], Any, tuple[Any, ...], str]] = [
    (("nothing",), Lock.claim, ("a",), r"Shop has no part 'nothing'; available parts: accounts, locks, shelves, till"),
    (("version",), Lock.claim, ("a",), r"Shop\.version is a plain field"),
    (("locks",), Lock.claim, ("a",), r"Shop\.locks is dict\[str, Lock\], so its name must be followed by a key"),
    (
        ("locks", 5),
        Lock.claim,
        ("a",),
        r"invalid key for Shop\.locks, which is dict\[str, Lock\]: Expected `str`, got `int`",
    ),
    (("locks", None), Lock.claim, ("a",), r"Expected `str`, got `None`"),
    (("shelves", "5"), Shelf.put, ("a",), r"Expected `int`, got `str`"),
    (("shelves", 5, "locks", (1,)), Lock.claim, ("a",), r"Shop\.shelves\.locks, .*Expected `array` of length 2"),
    (("till", "a"), Lock.claim, ("a",), r"Shop\.till has no part 'a'; available parts: none"),
    (("locks", "a", "claims"), Lock.claim, ("a",), r"Shop\.locks\.claims is a plain field"),
    (("locks", "a", *"b" * 5000), Lock.claim, ("a",), r"Shop\.locks has no part 'b'; available parts: none"),
    (("shelves.door",), Lock.claim, ("a",), r"Shop has no part 'shelves\.door'"),
    (("shelves", 5, "door.claims"), Lock.claim, ("a",), "plain field"),
    ((5,), Lock.claim, ("a",), r"expected the name of a part after Shop"),
    (("locks", "a"), Account.deposit, (5,), "Account"),
]


async def test_a_path_that_leads_to_no_such_part_is_refused_before_anything_is_proposed(tmp_path: Path) -> None:
    async with one_node(tmp_path, Shop()) as raft:
        await raft.call(Shop.open, "ann")
        before = raft.status.last_index
        for path, method, arguments, said in WRONG:
            with pytest.raises(InvalidArgument, match=said) as caught:
                await raft.at(*path).call(method, *arguments)
            assert caught.value.committed is False and len(str(caught.value)) < 500
        for path, said in (((), "requires the name of a part"), (("locks", object()), "object")):
            with pytest.raises(InvalidArgument, match=said):
                raft.at(*path)
        with pytest.raises(InvalidArgument, match=r"Expected `str`, got `int` - at `\$\.owner`"):
            await raft.at("locks", "a").call(Lock.claim, 5)  # type: ignore[arg-type]
        with pytest.raises(
            InvalidArgument, match=r"not a method of Shop.*; Shop\.till is Lock, so use raft\.at\('till'"
        ):
            await raft.call(Lock.claim, "ann")  # type: ignore[arg-type]
        with pytest.raises(InvalidArgument, match="expected a @command"):
            await raft.at("locks", "a").call(Shop.__init__)  # type: ignore[arg-type]
        assert raft.status.last_index == before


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


async def test_a_class_without_parts_refuses_a_path(tmp_path: Path) -> None:
    async with one_node(tmp_path, Lock()) as raft:
        with pytest.raises(InvalidArgument, match="Lock has no part 'till'; available parts: none"):
            await raft.at("till").call(Lock.claim, "ann")
        with pytest.raises(Refused, match="Lock has no part 'till'; available parts: none"):
            await raft.propose(msgpack.encode(["Lock", 1, "claim", {}, ["till"]]))
        assert await raft.call(Lock.claim, "ann") is not None


async def test_a_directory_shows_the_part_of_a_call(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    async with one_node(tmp_path, Shop()) as raft:
        await raft.at("shelves", 5).call(Shelf.put, "tea")
    await cli_main(["raftify_cli", "debug", "persisted", str(tmp_path / "node-1")])
    shown = [entry["data"] for entry in json.loads(capsys.readouterr().out)["entries"] if entry["kind"] == "command"]
    assert shown[-1] == {"call": "Shelf.put", "at": ["shelves", 5], "arguments": {"item": "tea"}}


async def test_parts_stay_alike_over_snapshots_restarts_and_changes_of_the_leader(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Shop, snapshot_entries=40, trailing_entries=0, snapshot_bytes=0)
    put = 0

    async def work(seed: int) -> None:
        nonlocal put
        drawn = random.Random(seed)
        async with RaftServiceClient.connect(*cluster.addrs.values()) as client:
            for _ in range(60):
                shelf, owner = client.at("shelves", drawn.randrange(3)), f"owner{seed}"
                await shelf.within(60.0).call(Shelf.put, owner)
                put += 1
                lock = client.at("locks", str(drawn.randrange(5))).within(60.0)
                await lock.call(Lock.claim, owner)
                if drawn.random() < 0.7:
                    await lock.call(Lock.release, owner)

    working = asyncio.gather(*map(work, range(4)))
    for number in (1, 2, 3, 1):
        await cluster[number].stop()
        await cluster[number].start()
        await cluster[number].raft.wait_for(leader=True, timeout=60)
    await working
    assert await cluster.states_equal()
    assert sum(len(shelf.items) for shelf in cluster[1].store.shelves.values()) == put == 240
    assert await cluster.at("till").call(Lock.claim, "ann") is not None
    await cluster.restart_all()
    assert await cluster.at("till").within(60.0).call(Lock.owner) == "ann"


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
