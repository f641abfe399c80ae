"""Fields that are objects of other `Replicated` classes: their commands are called with a path, and are
ordinary methods for the commands of the class around them."""

import asyncio
import json
from contextlib import suppress
from pathlib import Path
from typing import Any, Generic, TypeVar

import pytest
from msgspec import msgpack

from raftify_ffi import (
    InvalidArgument,
    Raft,
    RaftServiceClient,
    Refused,
    Replicated,
    cli_main,
    command,
)
from raftify_ffi._classes.definition.replicated import interface_of
from support.harness import one_node
from support.replicated.objects_parts import WRONG
from support.state_machines.classes_with_parts import Account, Lock, Shelf, Shop, Table


class Sizes(Table[tuple[int, float]]): ...


V = TypeVar("V")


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
            match=r"Table does not bind the type parameter V; define a subclass .* `class Numbers\(Table\[int\]\)`",
        ):
            await client.at("sizes").call(Table.put, "a", (6, 0.5))
    with pytest.raises(TypeError, match="Table does not bind the type parameter V"):
        Raft.build(1, "127.0.0.1:1", Table())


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


async def test_a_path_that_leads_to_no_such_part_is_refused_before_anything_is_proposed(tmp_path: Path) -> None:
    async with one_node(tmp_path, Shop(), verify_interval=0) as raft:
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
