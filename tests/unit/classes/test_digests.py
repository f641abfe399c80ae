"""The digests of replicated classes: equal states hash equally, and a difference is reported with its key."""

import copy
import os
import random
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any

import pytest

from raftify_ffi import Replicated, Since
from raftify_ffi._machine.digest import state_walk as digest_walk
from support.replicated.digest_passes import differences
from support.replicated.replica import Replica

SEEDS = int(os.environ.get("DIGEST_SEEDS", "2"))
LARGE = 5000


@dataclass
class User:
    credit: float
    history: list[int]


class Cart(Replicated):
    items: list[str]

    def __init__(self) -> None:
        self.items = []


class Shop(Replicated):
    users: dict[str, User]
    tags: set[str]
    nested: dict[str, dict[int, str]]
    files: dict[str, bytes]
    log: list[int]
    carts: dict[str, Cart]
    basket: Cart
    total: int

    def __init__(self) -> None:
        self.users, self.tags, self.nested, self.files, self.log = {}, set(), {}, {}, []
        self.carts, self.basket, self.total = {}, Cart(), 0


def shop() -> Replica:
    replica = Replica(Shop)
    state = replica.state
    state.users = {f"u{number}": User(1.5, [number]) for number in range(LARGE)}
    state.tags = {f"t{number}" for number in range(LARGE)}
    state.nested = {"small": {1: "a"}, "large": dict.fromkeys(range(LARGE), "a")}
    state.files = {"small": b"a", "large": bytes(8 << 20)}
    state.log = list(range(LARGE))
    state.carts = {"ann": Cart()}
    return replica


NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)


@pytest.mark.parametrize(
    ("one", "other", "is_equal"),
    [
        (1, 1.0, True),
        (1 << 70, float(1 << 70), True),
        (3, Decimal(3), True),
        (float("nan"), -float("nan"), True),
        (NOON, NOON.astimezone(timezone(timedelta(hours=5))), True),
        ([1, 2], (1, 2), True),
        ({"a", "b"}, frozenset("ba"), True),
        ("\ud800", "\ud800", True),
        ("\ud800", "\ud801", False),
        (0.0, -0.0, False),
        (1 << 70, (1 << 70) + 1, False),
        (Decimal("1.0"), Decimal("1.00"), False),
        (NOON, NOON.replace(tzinfo=None), False),
        ("", b"", False),
        ([[1], 2], [[1, 2]], False),
        ({"a": 1, "b": 2}, {"b": 2, "a": 1}, False),
        (None, 0, False),
    ],
    ids=lambda value: type(value).__name__,
)
async def test_only_differences_that_a_restore_cannot_cause_count(one: Any, other: Any, is_equal: bool) -> None:
    for wrap in (lambda value: value, lambda value: [value], lambda value: [User(0, value)]):
        first, second = Replica(Shop), Replica(Shop)
        first.state.total, second.state.total = wrap(copy.deepcopy(one)), wrap(other)
        assert (await differences(first.machine.digest, second.machine.digest) == []) == is_equal


@pytest.mark.parametrize(
    ("change", "label"),
    [
        ("users[f'u{n}'].history.append(1)", "users['u{n}']"),
        ("users.pop(f'u{n}')", "users['u{n}']"),
        ("users.update(extra=User(0, []))", "users['extra']"),
        ("tags.remove(f't{n}')", "tags, member 't{n}'"),
        ("nested['large'].pop(n)", "nested['large'][{n}]"),
        ("nested['small'].clear()", "nested['small']"),
        ("files.update(large=bytes((8 << 20) - 1) + b'x')", "files['large'][8126464:8388608]"),
        ("log.insert(n, -1)", "log[{n}]"),
        ("log.pop()", "log[4999]"),
        ("carts['ann'].items.append('x')", "carts['ann']"),
        ("basket.items.append('x')", "basket.items[0]"),
    ],
)
async def test_a_single_change_is_reported_once_with_its_key(change: str, label: str) -> None:
    for seed in range(max(SEEDS // 3, 1)):
        number = random.Random(f"{seed} {change}").randrange(LARGE)
        replicas = [shop(), shop()]
        eval(change, {**vars(replicas[number % 2].state), "n": number, "User": User})
        found = await differences(*(replica.machine.digest for replica in replicas))
        assert found == [f"Shop.{label.format(n=number)}"]


async def test_a_pass_ends_and_finds_a_difference_while_commands_grow_and_replace_containers() -> None:
    replicas = [shop(), shop()]
    replicas[1].state.users["u4990"].credit = 0

    def write() -> None:
        for state in (replica.state for replica in replicas):
            state.users = {**state.users, **{f"new{len(state.users) + more}": User(0, []) for more in range(1000)}}
            state.users.pop(next(iter(state.users)))
            state.log += range(4000)
            state.tags.add(f"new{len(state.tags)}")
            state.nested.pop("large", None)

    found = await differences(*(replica.machine.digest for replica in replicas), between=write)
    assert found == ["Shop.users['u4990']"]


async def test_a_node_that_restores_a_snapshot_abstains_until_the_next_pass() -> None:
    replica = shop()
    first = await replica.machine.digest(b"")
    replica.machine.restore(await replica.snapshot())
    assert (await replica.machine.digest(first.next)).parts is None
    assert (await replica.machine.digest(b"")).parts == first.parts


@dataclass
class NewUser:
    credit: float
    history: list[int]
    tags: Annotated[list[str], Since(2)] = field(default_factory=list)


class OldClub(Replicated, name="Club"):
    users: dict[str, User]

    def __init__(self) -> None:
        self.users = {"ann": User(1.5, [1])}


class NewClub(Replicated, name="Club", version=2):
    users: dict[str, NewUser]
    visits: Annotated[int, Since(2)] = 0

    def __init__(self) -> None:
        self.users = {}


async def test_fields_count_once_their_class_version_is_active() -> None:
    old, first, second = Replica(OldClub), Replica(OldClub), Replica(OldClub)
    for replica in (first, second):
        replica._make = NewClub
        await replica.restart()
    assert await differences(old.machine.digest, first.machine.digest) == []
    await first.upgrade(2)
    await second.upgrade(2)
    await second.restart()
    assert await differences(first.machine.digest, second.machine.digest) == []
    second.state.users["ann"].tags.append("new")
    assert await differences(first.machine.digest, second.machine.digest) == ["Club.users['ann']"]


@pytest.mark.parametrize("number", [0, 999, 1000, 1001, LARGE - 1])
async def test_a_dict_whose_keys_are_copied_in_two_pauses_is_compared_completely(
    number: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(digest_walk, "_MAX_KEYS_PER_PAUSE", 1000)
    monkeypatch.setattr(digest_walk, "_KEYS_PER_COPY", 300)
    replicas = [Replica(Shop), Replica(Shop)]
    for replica in replicas:
        replica.state.files = {str(key): b"" for key in range(LARGE)}
    del replicas[1].state.files[str(number)]
    assert await differences(*(one.machine.digest for one in replicas)) == [f"Shop.files['{number}']"]
