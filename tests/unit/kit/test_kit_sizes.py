"""The kit's parts count their own size."""

import tracemalloc
from collections.abc import Callable

import pytest

from raftify_ffi import Replicated, Table, command
from raftify_ffi._classes.size import estimate
from raftify_ffi.kit import SharedState
from raftify_ffi.kit._dicts import history as dict_history
from raftify_ffi.kit._queues.messages import New, Taker
from raftify_ffi.kit._queues.schedule import Times
from raftify_ffi.kit._queues.zones import Zone
from support.replicated.replica import Replica

COUNT = 100
HOURLY = Times((0,), tuple(range(24)), tuple(range(1, 32)), tuple(range(1, 13)), tuple(range(7)), False)


def take_job(state: SharedState, name: Callable[[], str], data: bytes) -> None:
    state.queues.put(name(), data)
    state.queues.take(name(), name(), 60.0)


def set_cron(state: SharedState, name: Callable[[], str], data: bytes) -> None:
    zone = Zone(name()[:20], 0, tuple((10**9 + day * 10**6, 3600 * (day % 2)) for day in range(20)))
    state.queues.schedule_timer(name(), HOURLY, "a:queue", data, zone=zone)


#: Each adds one item. `name` returns a new copy of the item's name, as decoding a command does.
ITEMS: dict[str, Callable[[SharedState, Callable[[], str], bytes], object]] = {
    "lock": lambda state, name, data: state.leases.claim(f"lock/{name()}", name(), 60.0, value=data.decode()),
    "waiter": lambda state, name, data: state.leases.claim("lock/a:busy", name(), 60.0),
    "job": lambda state, name, data: state.queues.put("a:queue", data),
    "delayed job": lambda state, name, data: state.queues.put_jobs("a:queue", [(New(data, 0, 60.0, 5), 90.0, None)]),
    "queue": lambda state, name, data: state.queues.put(name(), data),
    "taken job": take_job,
    "worker": lambda state, name, data: state.queues.take_from_queues(["a:queue"], Taker(name(), 60.0, 60.0)),
    "timer": lambda state, name, data: state.queues.every(name(), 60.0, "a:queue", data),
    "cron timer": set_cron,
    "limit": lambda state, name, data: state.limits.reserve_permits(name(), 1e-6, 1, [(1, None)] * 2),
    "key": lambda state, name, data: state.dicts.write("a:dict", {name(): data}, {}, {}),
    "dict": lambda state, name, data: state.dicts.write(name(), {"key": data}, {}, {}),
    "member": lambda state, name, data: state.sets.add("a:set", [name().encode()]),
    "counter": lambda state, name, data: state.counters.add(name(), 1),
    "message": lambda state, name, data: state._channels.publish_messages([(name(), data)]),
}


def prefix_size(replica: Replica, prefix: str) -> int:
    return replica.state.__raftify_prefixes__().size(prefix)


class Filled(SharedState):
    @command
    def fill(self, item: str, length: int) -> None:
        for number in range(COUNT):
            ITEMS[item](self, lambda: f"a:{number}".ljust(min(length, 900)), b"x" * length)  # noqa: B023

    @command
    def write(self, name: str, values: dict[str, bytes | None], ttls: dict[str, float]) -> None:
        self.dicts.write(name, values, {}, ttls)


@pytest.mark.parametrize("length", [20, 3000])
@pytest.mark.parametrize(("item", "format"), [*((item, 3) for item in ITEMS), ("job", 1), ("taken job", 1)])
async def test_the_size_is_close_to_the_memory_and_survives_a_restart(
    item: str, format: int, length: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(estimate, "SizeWalk")
    monkeypatch.setattr(dict_history, "_MAX_KEPT_CHANGES", 1)  # the history is bounded, and does not count
    replica = Replica(Filled, format=format)
    ITEMS[item](SharedState(), lambda: "warm up", b"")
    empty = replica.machine.state_size()
    tracemalloc.start()
    try:
        replica.call(Filled.fill, item, length)
        allocated, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    size = replica.machine.state_size() - empty
    assert 0.65 < size / allocated < 3.5
    assert prefix_size(replica, "b") == 0
    usage = prefix_size(replica, "a")
    assert usage == 0 if item == "message" else 0.25 * size < usage <= size
    await replica.restart()
    assert (replica.machine.state_size() - empty, prefix_size(replica, "a")) == (size, usage)


async def test_a_prefix_counts_the_ttls_of_its_keys_until_they_are_removed() -> None:
    replica, name = Replica(Filled, format=3), "a:".ljust(1000, "n")
    dicts, keys = replica.state.dicts, dict.fromkeys("wxyz", b"1")
    replica.call(Filled.write, name, keys, {})
    without_ttls = prefix_size(replica, "a")
    replica.call(Filled.write, name, keys, dict.fromkeys(keys, 60.0))
    dicts.items.start(1.0, 100)
    usage = prefix_size(replica, "a")
    assert 4000 < usage - without_ttls < 5000
    await replica.restart()
    assert (prefix_size(replica, "a"), prefix_size(replica, "b")) == (usage, 0)
    replica.call(Filled.write, name, keys, {})
    assert prefix_size(replica, "a") == without_ttls


class Texts(Replicated):
    texts: Table[int, str]
    count: int

    def __init__(self) -> None:
        self.texts, self.count = Table(), 0

    @command
    def append(self, length: int) -> None:
        self.count += 1
        self.texts[self.count] = "x" * length

    @command
    def reset(self) -> None:
        self.texts = Table()


def test_the_size_of_a_class_with_only_tables_is_current_after_each_command(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(estimate, "SizeWalk")
    replica = Replica(Texts)
    empty = replica.machine.state_size()
    replica.call(Texts.append, 1_000_000)
    assert 1_000_000 < replica.machine.state_size() - empty < 1_001_000
    replica.call(Texts.reset)
    assert replica.machine.state_size() == empty > 0


class WithNotes(SharedState):
    notes: list[str]

    def __init__(self) -> None:
        super().__init__()
        self.notes = []

    @command
    def note(self, length: int) -> None:
        self.notes.append("x" * length)
        self.queues.put("queue", bytes(length))


def test_a_plain_field_beside_the_kit_is_walked() -> None:
    replica = Replica(WithNotes, format=3)
    replica.call(WithNotes.note, 1_000_000)
    replica.machine.size.advance(60)
    assert 2_000_000 < replica.machine.state_size() < 2_100_000


class Careless(SharedState):
    @command
    def lose_counters(self) -> None:
        self.counters = None  # type: ignore[assignment]
        self.queues.put("queue", bytes(1_000_000))


def test_a_state_that_has_lost_a_part_is_walked() -> None:
    replica = Replica(Careless, format=3)
    replica.machine.state_size()
    replica.call(Careless.lose_counters)
    replica.machine.size.advance(60)
    assert 1_000_000 < replica.machine.state_size() < 1_100_000
