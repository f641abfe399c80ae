"""Snapshots of states of any shape: consistent with their index, bounded in every step, and compact once restored."""

import gc
import random
import sys
import tracemalloc
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any, NamedTuple, TypedDict, cast

import msgspec
import pytest

from raftify_ffi import Replicated, command, kit
from raftify_ffi._classes.snapshot import chunks as snapshot_chunks
from raftify_ffi._classes.snapshot.chunks import BATCH_BYTES, BATCH_OBJECTS, MAX_CHUNK_BYTES
from raftify_ffi._classes.snapshot.framing import Pacer
from raftify_ffi._classes.snapshot.read_back import ReadBack
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi._deterministic.snapshots import sharing as snapshot_sharing
from raftify_ffi._values.codec.validation import contents
from support.replicated.replica import Replica, holder_of

SEEDS = 6


@dataclass
class Account:
    name: str
    history: list[int]
    limits: dict[str, float] | None = None


@dataclass(frozen=True)
class Price:
    amount: Decimal
    tags: frozenset[str]


@dataclass
class Derived:
    items: list[int]

    def __post_init__(self) -> None:
        self.kind = "derived"


@dataclass
class Ledger:
    """Its hook validates, derives an attribute, and changes the fields in place."""

    balances: dict[int, int]
    accounts: list[Account]

    def __post_init__(self) -> None:
        if min(self.balances.values()) < 0:
            raise ValueError("overdrawn")
        self.count = len(self.balances)
        self.accounts.reverse()
        self.accounts[0].history.append(1)


@dataclass
class Scores:
    by_name: dict[int, int]
    sorts: bool = False

    def __post_init__(self) -> None:
        if isinstance(self.by_name, dict) and -1 in self.by_name.values():
            raise ValueError("negative score")
        if self.sorts:
            self.by_name[0] = self.by_name.pop(0)


class Frozen(msgspec.Struct, frozen=True):
    numbers: tuple[int, ...]

    def __post_init__(self) -> None:
        if not self.numbers[0]:
            raise ValueError("starts with zero")


class Event(msgspec.Struct, tag=True, rename="camel"):
    seen_at: datetime
    user_ids: list[int]


class Pair(msgspec.Struct, array_like=True, tag=7):
    text: str
    numbers: set[int]


class Span(NamedTuple):
    data: bytes
    marks: list[int]


class Profile(TypedDict, total=False):
    name: str
    scores: Annotated[list[int], msgspec.Meta(max_length=10_000)]


class Shelf(Replicated):
    count: int
    items: dict[int, list[int]]

    def __init__(self) -> None:
        self.count, self.items = 0, {}


class Shop(Replicated):
    shelves: dict[int, Shelf]

    def __init__(self) -> None:
        self.shelves = {}


class Everything(Replicated):
    nested: dict[str, dict[int, set[int]]]
    accounts: dict[int, Account]
    prices: list[Price | None]
    derived: dict[int, Derived]
    events: dict[int, Event]
    pairs: list[Pair]
    spans: dict[tuple[str, int], Span]
    profile: Profile
    floats: dict[float, list[float]]
    totals: tuple[int, ...]
    shops: dict[int, Shop]

    def __init__(self) -> None:
        self.nested, self.accounts, self.derived, self.events, self.spans, self.floats = {}, {}, {}, {}, {}, {}
        self.prices, self.pairs, self.profile, self.totals, self.shops = [], [], {}, (), {}

    @command
    def change(self, seed: int) -> None:
        """Changes one field, in place wherever possible."""
        rng = random.Random(seed)
        key = rng.randrange(rng.choice((2, 30)))
        numbers = [rng.choice((1, 1000, 1 << 70)) + n for n in range(rng.choice((0, 1, 2, 3, 20, 70)))]
        text = rng.choice("aé😀") * rng.choice((0, 3, 300))
        match rng.randrange(12):
            case 0:
                self.nested.setdefault(text, {}).setdefault(key, set()).symmetric_difference_update(numbers)
            case 1:
                account = self.accounts.setdefault(key, Account("", []))
                account.name, account.limits = text, rng.choice((None, {text: 0.0, "b": -0.0, "c": 1}))
                account.history += numbers
            case 2:
                amount = Decimal(rng.choice(("1.0", "1.00")))
                self.prices += [None, Price(amount, frozenset(map(str, numbers))), Price(amount, frozenset())]
            case 3:
                self.derived.setdefault(key, Derived([])).items += numbers
            case 4:
                at = datetime(2030, 1, 1, tzinfo=UTC).astimezone(timezone(timedelta(hours=key % 3)))
                self.events.setdefault(key, Event(at, [])).user_ids += numbers
            case 5:
                self.pairs.append(Pair(text, set()))
                rng.choice(self.pairs).numbers.update(numbers)
            case 6:
                self.spans.setdefault((text, key), Span(text.encode(), [])).marks.extend(numbers)
            case 7:
                self.profile.setdefault("scores", []).extend(numbers[:20])
                self.profile["name"] = text
            case 8:
                self.floats.setdefault(rng.choice((0.5, float("nan"))), []).extend(map(float, numbers))
            case 9:
                self.totals = (*self.totals[-50:], *numbers)
            case 10:
                shelf = self.shops.setdefault(key % 4, Shop()).shelves.setdefault(rng.randrange(40), Shelf())
                shelf.items.setdefault(key, []).extend(numbers)
                shelf.count += 1
            case 11:
                self.accounts.pop(key, None)
                self.shops.setdefault(key, Shop()).shelves.clear()


def model(value: Any) -> Any:
    """Returns a deep copy that keeps types, dict order, signs, precision and time zones apart."""
    if isinstance(value, Replicated):
        return {name: model(inner) for name, inner in vars(value).items() if name != "raft"}
    if isinstance(value, msgspec.Struct):
        return type(value), model(msgspec.structs.astuple(value))
    if hasattr(value, "__dataclass_fields__"):
        return type(value), [model(getattr(value, name)) for name in value.__dataclass_fields__]
    if isinstance(value, (set, frozenset)):
        return type(value), sorted(value)
    if isinstance(value, (dict, list, tuple)):
        return type(value), list(map(model, value.items() if isinstance(value, dict) else value))
    return repr(value)


async def chunks_of(replica: Replica) -> AsyncIterator[bytes]:
    return cast("AsyncIterator[bytes]", await replica.machine.snapshot())


def restored(make: Callable[[], Replicated], snapshot: bytes) -> Any:
    machine = DeterministicMachine(make())
    machine.restore(snapshot)
    return machine.state


@pytest.mark.parametrize("seed", range(SEEDS))
async def test_a_snapshot_taken_while_commands_go_on_equals_the_state_at_its_index(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng = random.Random(seed)
    # Small limits make small values take the paths of large ones.
    for name in ("BATCH_OBJECTS", "_SLOW_BATCH_OBJECTS", "BATCH_BYTES", "MAX_CHUNK_BYTES", "_REFERENCES_PER_STEP"):
        monkeypatch.setattr(snapshot_chunks, name, rng.choice((16, 64, 256)))
    monkeypatch.setattr(snapshot_sharing, "_MAX_OBJECTS", rng.choice((64, 4096)))
    replica = Replica(Everything, format=1 + seed % 2)
    for _ in range(3):
        for _ in range(40):
            replica.call(Everything.change, rng.getrandbits(32))
        expected, chunks, cancels = model(replica.state), [], rng.random() < 0.2
        async for chunk in (stream := await chunks_of(replica)):
            chunks.append(chunk)
            if rng.random() < 20 / (20 + len(chunks) ** 1.5):
                replica.call(Everything.change, rng.getrandbits(32))
            if cancels and len(chunks) == 10:
                await cast("Any", stream).aclose()
        if not cancels:
            assert model(restored(Everything, b"".join(chunks))) == expected
        if rng.random() < 0.5:
            expected = model(replica.state)
            await replica.restart()
            assert model(replica.state) == expected


COUNT = 3 * BATCH_OBJECTS
LARGE: list[tuple[Any, Callable[[], Any]]] = [
    (dict[int, int], lambda: dict.fromkeys(range(COUNT), 1)),
    (list[bytes], lambda: [b"x" * (3 << 20 if n % 5000 == 4999 else 1) for n in range(COUNT)]),
    (str, lambda: "é" * (1 << 20)),
    (list[str], lambda: [f"{n:2000}" for n in range(1000)]),
    (tuple[frozenset[int], ...], lambda: (frozenset(range(COUNT)),)),
    (Account | None, lambda: Account("ann", list(range(COUNT)))),
    (list[Account], lambda: [Account("ann", [n]) for n in range(BATCH_OBJECTS)]),
    (Profile, lambda: {"scores": list(range(10_000))}),
    (Pair, lambda: Pair("a", set(range(COUNT)))),
    (Frozen, lambda: Frozen((1,) * COUNT)),
    (Scores, lambda: Scores(dict.fromkeys(range(COUNT), 1))),
    (Scores, lambda: Scores(dict.fromkeys(range(COUNT), 1), sorts=True)),
    (Derived, lambda: Derived(list(range(COUNT)))),
]


@pytest.mark.parametrize("format", [1, 2])
@pytest.mark.parametrize(("annotation", "make"), LARGE)
async def test_every_step_and_every_chunk_is_bounded(
    annotation: Any, make: Callable[[], Any], format: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    holder, encode, steps = holder_of(annotation), ReadBack.encode, []

    def counted(*arguments: Any) -> bytes:
        data = encode(*arguments)
        steps.append((sum(len(found) for _, found in contents(arguments[3])), len(data)))
        return data

    replica = Replica(holder, format=format)
    replica.state.values["a"] = make()
    monkeypatch.setattr(ReadBack, "encode", counted)
    stream = await chunks_of(replica)
    assert annotation is Scores or not steps, "commands do not wait for any encoding"
    chunks = [chunk async for chunk in stream]
    assert max(objects for objects, _ in steps) <= BATCH_OBJECTS + 1
    assert max(size for _, size in steps) <= 2 * BATCH_BYTES + 9 * BATCH_OBJECTS
    assert max(map(len, chunks)) <= MAX_CHUNK_BYTES
    assert restored(holder, b"".join(chunks)).values == {"a": make()}


async def test_post_init_of_a_large_object_is_verified_on_a_copy_that_is_built_in_steps(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def make() -> Ledger:
        return Ledger(dict.fromkeys(range(COUNT), 1), [Account("ann", [n]) for n in range(BATCH_OBJECTS)])

    def bounded(*arguments: Any) -> bytes:
        assert sum(len(found) for _, found in contents(arguments[3])) <= BATCH_OBJECTS + 1
        return encode(*arguments)

    holder, encode = holder_of(Ledger), ReadBack.encode
    replica = Replica(holder)
    monkeypatch.setattr(ReadBack, "encode", bounded)
    replica.state.values["a"] = ledger = make()
    snapshot = await replica.snapshot()
    assert ledger == make() == restored(holder, snapshot).values["a"]
    ledger.balances[COUNT] = 1
    with pytest.raises(TypeError, match=r"the attribute Ledger\.count"):
        await replica.snapshot()
    ledger.balances[COUNT] = -1
    with pytest.raises(TypeError, match="overdrawn"):
        await replica.snapshot()
    assert gc.isenabled()


async def test_format_1_never_repeats_a_key_because_older_releases_would_overwrite_its_value() -> None:
    rows = {}
    for format in (1, 2):
        replica = Replica(holder_of(dict[int, int]), format=format)
        replica.state.values["a"] = dict.fromkeys(range(COUNT), 1)
        snapshot, found = await replica.snapshot(), []
        while snapshot:
            end = 5 + int.from_bytes(snapshot[1:5], "big")
            found.append(msgspec.msgpack.decode(snapshot[5:end]))
            snapshot = snapshot[end:]
        rows[format] = found[1:-1]
    assert rows[1] == [["values", replica.state.values]]
    assert len(rows[2]) > 3


def _starting_with_zero() -> Frozen:
    frozen = Frozen((1,))
    msgspec.structs.force_setattr(frozen, "numbers", (0,) * COUNT)
    return frozen


def _negative_scores() -> Scores:
    scores = Scores(dict.fromkeys(range(COUNT), 1))
    scores.by_name[5] = -1
    return scores


def _with_attribute(account: Account) -> Account:
    cast("Any", account).note = "not a field"
    return account


@pytest.mark.parametrize(
    ("annotation", "value", "message"),
    [
        (dict[int, int], {**dict.fromkeys(range(COUNT), 1), -1: 5.0}, "Expected `int`, got `float`"),
        (Account, _with_attribute(Account("ann", [1] * COUNT)), "Account.note"),
        (list[Account], [Account("ann", []), _with_attribute(Account("bob", []))], "Account.note"),
        (Profile, {"scores": [1] * 10_001}, "length <= 10000"),
        (Profile, {"scores": [1] * 10_000, "age": 5}, "the key 'age'"),
        (list[int], (1,) * COUNT, "holds tuple"),
        (Scores, _negative_scores(), "negative score"),
        (Frozen, _starting_with_zero(), "starts with zero"),
    ],
)
async def test_the_read_back_check_covers_values_that_are_taken_apart(
    annotation: Any, value: Any, message: str
) -> None:
    replica = Replica(holder_of(annotation))
    replica.state.values["a"] = value
    with pytest.raises(TypeError, match=message):
        await replica.snapshot()


async def test_a_snapshot_leaves_no_work_for_the_garbage_collector_and_no_memory_behind() -> None:
    replica = Replica(holder_of(Account))
    await replica.snapshot()
    replica.state.values.update((str(n), Account("ann", [n])) for n in range(20_000))
    generations: list[int] = []
    gc.collect()
    blocks = sys.getallocatedblocks()
    gc.callbacks.append(lambda _, info: generations.append(info["generation"]))
    try:
        await replica.snapshot()
    finally:
        gc.callbacks.pop()
    gc.collect()
    assert gc.isenabled() and len(generations) < 20 and 2 not in generations
    assert sys.getallocatedblocks() - blocks < 5000


@pytest.mark.parametrize("is_enabled", [True, False])
async def test_other_tasks_see_the_garbage_collector_unchanged_during_a_snapshot_and_a_restore(
    is_enabled: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def rest(_: Pacer) -> None:
        seen.add((gc.isenabled(), gc.get_threshold()))

    async def chunks() -> AsyncIterator[bytes]:
        for at in range(0, len(snapshot), 4096):
            seen.add((gc.isenabled(), gc.get_threshold()))
            yield snapshot[at : at + 4096]

    seen: set[tuple[bool, tuple[int, ...]]] = set()
    thresholds = gc.get_threshold()
    monkeypatch.setattr(Pacer, "rest", rest)
    replica = Replica(holder := holder_of(Ledger))
    replica.state.values["a"] = Ledger(dict.fromkeys(range(COUNT), 1), [Account("ann", [])])
    machine = DeterministicMachine(holder())
    gc.enable() if is_enabled else gc.disable()
    try:
        snapshot = await replica.snapshot()
        await machine.restore_chunks(chunks())
    finally:
        gc.enable()
    assert seen == {(is_enabled, thresholds)} and vars(machine.state)["values"] == replica.state.values


class Orders(Replicated):
    queues: kit.Queues
    accounts: dict[str, Account]
    names: list[str]

    def __init__(self) -> None:
        self.queues, self.accounts, self.names = kit.Queues(), {}, []

    @command
    def put_jobs(self, delay: float) -> None:
        for number in range(4000):
            self.queues.put("mail", b"%20d" % number, delay=delay)

    @command
    def open_accounts(self, length: int) -> None:
        self.names = [f"{number:{length}}" for number in range(20_000)]
        self.accounts = {name: Account(name, []) for name in self.names}


@pytest.mark.parametrize(("method", "argument"), [("put_jobs", 0.0), ("put_jobs", 60.0), ("open_accounts", 100)])
async def test_a_restored_state_needs_no_more_memory_than_the_running_one(method: str, argument: float) -> None:
    def allocated_by(work: Callable[[], object]) -> int:
        tracemalloc.start()
        try:
            work()
            gc.collect()
            return tracemalloc.get_traced_memory()[0]
        finally:
            tracemalloc.stop()

    replica, machine = Replica(Orders), DeterministicMachine(Orders())
    running = allocated_by(lambda: replica.call(getattr(Orders, method), argument))
    snapshot = await replica.snapshot()
    assert allocated_by(lambda: machine.restore(snapshot)) <= 1.05 * running
