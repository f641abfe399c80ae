"""`Table`, and the byte tables under it and under the kit."""

import copy
import dataclasses
import pickle
import random
import sys
import tracemalloc
from itertools import pairwise, product
from types import ModuleType
from typing import Annotated, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftify_ffi import Replicated, Since, Table, command, kit, query
from raftify_ffi._classes.size.size_walk import SizeWalk
from raftify_ffi._tables import byte_table, entry_sorter, field, ordered
from raftify_ffi._tables.byte_table import ByteTable
from raftify_ffi._tables.keys import decode_float, encode_float, key_codec
from raftify_ffi.kit._limiters import state as limits_state
from support.compat.table_history import digest_of
from support.locations import ROOT
from support.replicated.digest_passes import differences
from support.replicated.replica import Replica
from support.replicated.table import EXAMPLES, TEXT, Order, Shop
from support.replicated.table import small_limits as small_limits
from support.running.doc_examples import blocks

#: Includes every byte that a page gives a meaning to.
BYTES = st.lists(st.sampled_from(b"\0\1\2a\xc1\xf5\xf6\xff"), max_size=4).map(bytes)


@pytest.mark.parametrize("seed", range(2))
def test_a_byte_table_matches_a_dict(seed: int) -> None:
    draw, table, model = random.Random(seed), ByteTable(), {}

    def some(length: int) -> bytes:
        return bytes(draw.choices(b"\0\0\xc1\xc1\xf5\xf6\xff", k=draw.randrange(length)))

    for step in range(2000):
        key, value = some(4), some(draw.choice([3, 40]))
        if step % 100 == 0:
            frozen, expected = copy.copy(table), sorted(model.items())
        if draw.random() < (0.8, 0.02)[step // 1000]:
            assert table.put(key, value) == model.get(key)
            model[key] = value
        else:
            assert table.pop(key) == model.pop(key, None)
        start, stop = some(3), draw.choice([None, some(3)])
        within = sorted(item for item in model.items() if start <= item[0] and (stop is None or item[0] < stop))
        assert list(table.scan(start, stop)) == within == list(table.scan(start, stop, True))[::-1]
        assert (table.get(start), table.first_key(), len(table)) == (
            model.get(start),
            min(model, default=None),
            len(model),
        )
        if step % 10 == 0:
            alone = ByteTable()
            alone.extend(sorted(item for item in model.items() if item[0].startswith(start)))
            assert table.size_with_prefix(start) == alone.size
        if step % 100 == 99:
            rebuilt = ByteTable()
            rebuilt.extend(expected[:5])
            rebuilt.extend(expected[5:])
            assert list(rebuilt.scan()) == list(frozen.scan()) == expected
            assert (rebuilt.size, len(rebuilt)) == (frozen.size, len(frozen))


@pytest.mark.parametrize(
    ("annotation", "keys"),
    [
        (str, TEXT),
        (bytes, BYTES),
        (int, st.integers()),
        (tuple[bytes, tuple[int, str]], st.tuples(BYTES, st.tuples(st.integers(-300, 300), TEXT))),
    ],
)
@EXAMPLES
@given(st.data())
def test_encoded_keys_keep_their_order(annotation: Any, keys: Any, data: Any) -> None:
    codec, found = key_codec(annotation), data.draw(st.lists(keys, min_size=5))
    assert list(map(codec.decode, sorted(map(codec.encode, found)))) == sorted(found)


@EXAMPLES
@given(st.lists(st.floats(allow_nan=False)))
def test_encoded_floats_keep_their_order(numbers: list[float]) -> None:
    assert list(map(decode_float, sorted(map(encode_float, numbers)))) == sorted(numbers)
    assert encode_float(0.0) == encode_float(-0.0)


async def test_a_snapshot_has_the_entries_from_when_it_began() -> None:
    replica, restored = Replica(Shop), Replica(Shop)
    before = {("a", number): Order(number, {"x" * number}) for number in range(30)}
    replica.call(Shop.reset, before)
    chunks: Any = await replica.machine.snapshot()
    replica.call(Shop.put, ("a", 29), Order(0, set()))
    replica.call(Shop.forget, "a", False)
    restored.machine.restore(b"".join([chunk async for chunk in chunks]))
    assert restored.state.orders == before


def test_values_are_copied_and_checked() -> None:
    shop, order = Shop(), Order(1, {"a"})
    shop.orders["ann", 1] = order
    order.tags.add("b")
    shop.orders["ann", 1].tags.add("c")
    with pytest.raises(TypeError, match=r"a value of Shop\.orders must be a valid"):
        shop.orders["ann", 1] = Order("many", set())
    with pytest.raises(TypeError, match=r"invalid key for Shop\.orders: expected int, got str"):
        shop.orders["ann", "1"] = order
    with pytest.raises(TypeError, match=r"Shop\.orders is a Table"):
        shop.orders = []
    with pytest.raises(TypeError, match="assign it to a field"):
        Table()["a"] = 1
    for same in (shop, copy.deepcopy(shop), pickle.loads(pickle.dumps(shop))):
        assert same.orders == {("ann", 1): Order(1.0, {"a"})}


@pytest.mark.parametrize(
    ("annotation", "message"),
    [
        (Table, "needs the types of its keys and values"),
        (Table[float, int], "the key of a Table must be"),
        (Table[str, Any], "Any is not supported"),
        (dict[str, Table[str, int]], "can only be the type of a field"),
    ],
)
def test_an_invalid_table_is_rejected_when_its_class_is_defined(annotation: Any, message: str) -> None:
    with pytest.raises(TypeError, match=f"Wrong.items: .*{message}"):
        type("Wrong", (Replicated,), {"__annotations__": {"items": annotation}})


class Texts(Replicated):
    texts: Table[int, str]

    def __init__(self) -> None:
        self.texts = Table()


class Library(Texts):
    shelves: dict[str, Texts]

    def __init__(self) -> None:
        super().__init__()
        self.shelves = {}

    @command
    def fill(self, count: int) -> None:
        self.shelves = {name: Texts() for name in ("empty", "small", "large")}
        self.shelves["small"].texts[1] = "one"
        self.texts = self.shelves["large"].texts = dict.fromkeys(range(count), "text") | {-1: "x" * 300_000}


async def test_a_digest_names_the_key_that_differs_also_in_a_dict_of_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(field, "PIECE_ENTRIES", 500)
    first, second = replicas = Replica(Library), Replica(Library)
    await second.restart()
    for replica in replicas:
        replica.call(Library.fill, 2500)
    await second.restart()
    assert {name: len(one.texts) for name, one in second.state.shelves.items()} == {
        "empty": 0,
        "small": 1,
        "large": 2501,
    }
    assert not await differences(first.machine.digest, second.machine.digest)
    for table, key, label in (
        (second.state.texts, 2400, "Library.texts[2400]"),
        (second.state.texts, -1, "Library.texts[-1][262144:524288]"),
        (second.state.shelves["large"].texts, 7, "Library.shelves['large'].texts[7]"),
        (second.state.shelves["small"].texts, 1, "Library.shelves['small']"),
    ):
        before = table[key]
        table[key] = before[:-1] + "!"
        assert await differences(first.machine.digest, second.machine.digest) == [label]
        table[key] = before


@dataclasses.dataclass
class OldUser:
    name: str


@dataclasses.dataclass
class User:
    name: str
    credit: Annotated[int, Since(2)] = 5


class Users1(Replicated, name="Users"):
    users: Table[str, OldUser]

    def __init__(self) -> None:
        self.users = Table()

    @command
    def join(self, name: str) -> None:
        self.users[name] = OldUser(name)


class Users2(Replicated, name="Users", version=2):
    users: Table[str, User]
    visits: Annotated[Table[str, int], Since(2)]

    def __init__(self) -> None:
        self.users = Table()

    @command
    def join(self, name: str) -> None:
        self.users[name] = User(name, 9)
        self.visits[name] = 1


@dataclasses.dataclass
class NewUser:
    name: str
    credit: int


class Users3(Replicated, name="Users", version=3, before=Users2):
    users: Table[str, NewUser]
    visits: Table[str, int]

    def __init__(self) -> None:
        self.users, self.visits = Table(), Table()

    @query
    def count(self) -> int:
        return len(self.users)


async def test_a_table_and_its_values_gain_fields_in_a_rolling_upgrade() -> None:
    old, new = Replica(Users1), Replica(Users1)
    new._make = Users3
    await new.restart()
    old.call(Users1.join, "ann")
    new.call(Users2.join, "ann")
    assert not await differences(old.machine.digest, new.machine.digest)
    assert await old.snapshot() == await new.snapshot()
    await new.upgrade(2)
    new.call(Users2.join, "bob")
    await new.restart()
    assert (new.state.users, new.state.visits) == ({"ann": User("ann", 5), "bob": User("bob", 9)}, {"bob": 1})
    await new.upgrade(3)
    for _ in range(2):
        assert (new.state.users, new.state.visits) == ({"ann": NewUser("ann", 5), "bob": NewUser("bob", 9)}, {"bob": 1})
        await new.restart()


class PlainUsers(Replicated, name="Users"):
    users: dict[str, int]

    def __init__(self) -> None:
        self.users = {"ann": 1}


class MovedUsers(Replicated, name="Users", version=2, before=PlainUsers):
    users: Table[str, int]

    def __init__(self) -> None:
        self.users = Table()

    def upgrade(self, old: PlainUsers) -> None:
        self.users = old.users


async def test_an_upgrade_moves_a_dict_into_a_table() -> None:
    replica = Replica(PlainUsers)
    replica._make = MovedUsers
    await replica.restart()
    await replica.upgrade(2)
    await replica.restart()
    assert list(replica.state.users.scan("a")) == [("ann", 1)]


@pytest.mark.parametrize("length", [20, 1000])
def test_the_size_of_a_table_is_close_to_its_memory(length: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(byte_table, "_MAX_PAGE_BYTES", 2048)
    monkeypatch.setattr(byte_table, "_MAX_INLINE_BYTES", 200)
    state = Texts()
    state.texts[0] = ""
    tracemalloc.start()
    for number in range(2000):
        state.texts[number * 7919 % 2003] = "x" * length
    used = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    walk = SizeWalk(state)
    assert len(list(walk.steps)) <= 1 and walk.size == pytest.approx(used, rel=0.25)


def test_the_example_of_the_guide_works(monkeypatch: pytest.MonkeyPatch) -> None:
    guide = ROOT / "docs" / "guides" / "deterministic-classes.md"
    (block,) = [one for one in blocks(guide) if one.directive == "save orders.py"]
    monkeypatch.setitem(sys.modules, "orders", module := ModuleType("orders"))
    exec(block.text, vars(module))
    replica = Replica(module.Orders)
    numbers = [replica.call(module.Orders.place, *order) for order in (("ann", "tea"), ("ann", "cup"), ("anna", "pot"))]
    replica.call(module.Orders.pay, "ann", numbers[1])
    assert replica.state.latest("ann", 5) == [module.Order("cup", True), module.Order("tea", False)]


# ---- the kit ---------------------------------------------------------------------------------------------------------


async def test_the_kit_has_the_same_results_with_the_snapshots_of_format_3() -> None:
    assert await digest_of(3, has_snapshots=False) == await digest_of(2, has_snapshots=False)


def test_a_command_prunes_only_a_page_of_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits_state, "_MIN_LIMITS_TO_PRUNE", 10)
    monkeypatch.setattr(limits_state, "_NEW_LIMITS_PER_PRUNING", 3)
    limits, draw, lengths = kit.Limits(), random.Random(1), []
    busy = [f"{draw.random()} busy" for _ in range(20)]
    for name in busy:
        limits.take(name, 1e-12, 1)
    for number in range(500):
        limits.raft.now += 1000 * (number >= 100)
        limits.take(str(draw.random()), 0.01, 1)
        lengths.append(len(limits.free))
    assert (lengths[99], max(before - after for before, after in pairwise(lengths))) == (120, 5)
    assert max(lengths[-100:]) < 50 and all(name in limits.free for name in busy)


def test_a_page_of_a_listing_reads_only_its_own_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    state, scan, read = kit.SharedState(), ByteTable.scan, []
    for name in map(str, range(100, 400)):
        state.counters.add(name, 1)
        state.sets.add(name, [b"member"])
        state.sets.add("all", [name.encode()])
        state.leases.claim(f"lock/{name}", name, 9.0)
        state.limits.take(name, 1e-9, 1)
        state._channels.publish_messages([(name, b"")])
    monkeypatch.setattr(ByteTable, "scan", lambda *arguments: (read.append(one) or one for one in scan(*arguments)))
    for page in (
        lambda: state.counters.counter_page("", "396", 3),
        lambda: state.sets.set_page("3", "300", 3),
        lambda: state.sets.member_page("all", b"396"),
        lambda: state.limits.limit_page("", "200", 3),
        lambda: state._channels.channel_page("", "200", 3),
    ):
        read.clear()
        assert len(page()) == len(read) == 3
    for kind in ("", "lock/"):
        read.clear()
        assert len(state.leases.lease_page(kind, "35", None, 3)) == len(read) - 1 == 3


def test_a_page_of_leases_has_the_names_of_every_kind() -> None:
    leases, last = kit.Leases(), "\U0010ffff"
    rests = ["", "a", "ab", "b", "/a", last, last + "a"]
    names = sorted({kind + rest for kind in ("", "/", "a/", "a0", "ab/", "b/") for rest in rests})
    for name in names:
        leases.claim(name, name, 9.0)
    for kind, start, after in product(["", "a", "a/", "a/a"], rests, [None, *names[::4]]):
        found = [name for name in names if name.startswith(kind) and name.startswith(start, name.find("/") + 1)]
        expected = [name for name in found if after is None or name > after]
        assert [one.name for one in leases.lease_page(kind, start, after, 99)] == expected


@pytest.mark.parametrize("seed", range(2))
def test_copies_of_a_byte_table_never_see_each_others_writes(seed: int) -> None:
    draw = random.Random(seed)
    tables, models = [ByteTable(), ByteTable()], [{}, {}]
    for step in range(1500):
        one, other = draw.sample(range(2), 2)
        key, value, choice = b"%d" % draw.randrange(30), (b"%d" % step).ljust(draw.choice([4, 300])), draw.random()
        if choice < 0.03:
            tables[other], models[other] = copy.copy(tables[one]), dict(models[one])
        elif choice < 0.06:
            tables[one].swap(tables[other])
            models.reverse()
        elif choice < 0.1:
            tables[one].extend([(b"z%04d" % step, value)])
            models[one][b"z%04d" % step] = value
        elif choice < 0.6:
            assert tables[one].put(key, value) == models[one].get(key)
            models[one][key] = value
        else:
            assert tables[one].pop(key) == models[one].pop(key, None)

        for table, model in zip(tables, models):
            assert (dict(table.scan()), table.get(key)) == (model, model.get(key))
            assert table.size == table.size_with_prefix(b"")


@pytest.mark.parametrize("order", [list, sorted, lambda entries: sorted(entries, reverse=True)])
@pytest.mark.parametrize("count", [0, 1, 600])
def test_a_sorter_fills_a_table_as_single_writes_would(monkeypatch, order, count: int) -> None:
    monkeypatch.setattr(entry_sorter, "_MAX_BUCKET_BYTES", 100)
    draw, expected, table, sorter = random.Random(0), ByteTable(), ByteTable(), entry_sorter.EntrySorter()
    keys = [bytes(draw.choices(b"\0\1\xc1\xf5\xf6", k=draw.choice([0, 1, 2, 3, 4, 150]))) for _ in range(count)]
    entries = order({key: key[-3:] for key in keys}.items())
    for key, value in entries:
        expected.put(key, value)

    steps = len([*sorter.add(entries), *sorter.fill(table)])
    assert (list(table.scan()), len(table), table.size) == (list(expected.scan()), len(expected), expected.size)
    assert all(table.get(key) == value for key, value in entries)
    assert steps >= count // 10


def test_large_values_are_copied_only_by_the_first_write_after_a_copy() -> None:
    table = ByteTable()
    table.put(b"a", bytes(300))
    (shared,) = copy.copy(table)._large
    table.put(b"a", bytes(400))
    (own,) = table._large
    table.put(b"b", bytes(500))
    table.pop(b"a")
    assert table._large[0] is own is not shared


def test_a_large_value_is_not_charged_the_overhead_of_pages():
    table = ByteTable()
    table.put(b"key", bytes(850_000))
    assert 850_000 < table.size < 851_000
    table.pop(b"key")
    assert table.size == 0


@pytest.mark.parametrize("length", [10, 1000])
def test_groups_know_their_size_by_name_and_by_prefix(length: int) -> None:
    names = ["", "a", "ab", "b", "n" * 24, "n" * 30, "n" * 30 + "é" * 20, "n" * 30 + "é" * 21, "n" * 24 + "m" * 30]
    table, alone = ordered.GroupedTable(), {name: ordered.GroupedTable() for name in names}
    for name in names:
        for one in (table, alone[name]):
            one.update(name, ((b"%02d" % number, b"v" * length) for number in range(8)))
        entry_size = byte_table.entry_size(ordered.group_overhead(name) + 2, length)
        assert table.size_of(name) == pytest.approx(8 * entry_size, rel=0.05)
        assert alone[name].label(next(alone[name].entries())[0]) in (f"[{name!r}]['00']", f"[{name[:24]!r}]['00']")
    for prefix in [*names, "c", "n" * 25]:
        sizes = [one.usage("") for name, one in alone.items() if name.startswith(prefix)]
        assert table.usage(prefix) == sum(sizes)
