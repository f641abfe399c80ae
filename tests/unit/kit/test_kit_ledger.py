"""The ledger has the size of the kit after every command, in total and by prefix."""

from __future__ import annotations

import copy
import pickle
import random
import sys
from typing import Any

import pytest
from kit_usage import PREFIXES, OrdinaryUse
from machines import Replica

from raftify_ffi import Replicated, Table, command, kit
from raftify_ffi._capacity import ledger
from raftify_ffi._replicated.formats import NEWEST_FORMAT
from raftify_ffi._replicated.size import estimate
from raftify_ffi._replicated.table.byte_table import ByteTable
from raftify_ffi.kit import SharedState
from raftify_ffi.testing import RaftClusters

QUOTA = 10**9
#: Before Python 3.11, a batch cannot begin outside the applier's task, and waking that task takes seven more calls.
MAX_CALLS_PER_SET = 110 if sys.version_info >= (3, 11) else 117


class Scores(kit.Counters):
    @command
    def rewrite(self, how: str) -> None:
        if how == "clear":
            self.numbers.clear()
        elif how == "assign":
            self.numbers = {name: 2 * number for name, number in self.numbers.items()}
        elif self.numbers:
            del self.numbers[min(self.numbers)]


class Application(SharedState):
    counters: Scores
    #: Its names count towards no prefix.
    spare: kit.Sets
    notes: Table[int, str]

    def __init__(self) -> None:
        super().__init__()
        self.counters, self.spare, self.notes = Scores(), kit.Sets(), Table()

    @command
    def rearrange(self, how: str) -> None:
        self.spare.add(f"{PREFIXES[0]}:spare", [b"%d" % self.raft.index])
        self.notes[self.raft.index] = "note"
        if how == "swap":
            self.sets, self.spare = self.spare, self.sets
        elif how == "replace":
            dropped, self.sets = self.sets, kit.Sets()
            dropped.add(f"{PREFIXES[0]}:dropped", [b"member"])
        elif how == "table":
            vars(self)["notes"] = copy.copy(self.notes)
        elif how == "adopt":
            self.dicts, self.queues = copy.deepcopy((self.dicts, self.queues))
        else:
            twin = copy.deepcopy(self) if how == "copy" else pickle.loads(pickle.dumps(self.spare))
            getattr(twin, "sets", twin).members.groups.put(f"{PREFIXES[0]}:twin", b"member", b"")


def sizes(replica: Replica) -> dict[str, int]:
    """Reads the ledger."""
    limits = {prefix: replica.machine.limits.of(prefix) for prefix in PREFIXES}
    return {"": replica.machine.state_size()} | {prefix: one.size for prefix, one in limits.items() if one}


async def recounted(replica: Replica, make: Any) -> dict[str, int]:
    """Measures a state that has been loaded from a snapshot, and to which no command has been applied."""
    other = Replica(make)
    other.machine.restore(await replica.snapshot())
    if replica.state.counters._counter_table._dict is not None:
        other.state.counters._counter_table.as_dict()
        other.machine.size.reset(0)
    quotas = {one.prefix: one.size for one in other.state.prefix_usage() if one.quota}
    return {"": other.machine.state_size()} | quotas


@pytest.mark.parametrize("seed", range(2))
async def test_the_ledger_equals_a_recount(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(estimate, "SizeWalk")
    rng = random.Random(seed)
    replica = Replica(Application, format=rng.choice([1, 2, NEWEST_FORMAT]))
    use = OrdinaryUse(replica, rng)
    for step in range(400):
        choice = rng.random()
        if step == 80:
            replica.format = NEWEST_FORMAT
        elif choice < 0.05:
            use.call("_quotas", "set_prefix_quota", rng.choice(PREFIXES), rng.choice([None, QUOTA, QUOTA, QUOTA]))
        elif choice < 0.08:
            replica.call(Application.rearrange, rng.choice(["swap", "replace", "table", "adopt", "copy", "pickle"]))
        elif choice < 0.1:
            use.call("counters", "rewrite", rng.choice(["clear", "assign", "delete"]))
        elif choice < 0.105:
            replica.machine.restore(await replica.snapshot())
        elif choice < 0.11:
            await replica.restart()
        else:
            use.step()
        room, found = replica.machine.room(), sizes(replica)
        measured = {one.prefix: one.size for one in replica.state.prefix_usage() if one.quota}
        assert found == {"": found[""], **measured}
        least = QUOTA - max(measured.values()) if measured else None
        assert room in (least, 0) and replica.machine.room() == least
        if step % 50 == 49:
            assert found == await recounted(replica, Application)


@pytest.mark.parametrize("part", ["counters", "limits"])
def test_the_dict_of_a_public_field_counts_once_it_is_used(part: str) -> None:
    replica = Replica(SharedState, format=NEWEST_FORMAT)
    use, empty = OrdinaryUse(replica, random.Random(0)), replica.machine.state_size()
    add = {"counters": ("add", 1000), "limits": ("take", 1e-6, 1)}[part]
    for number in range(500):
        use.call(part, add[0], f"name {number}", *add[1:])
        if number == 250:
            entries = replica.state.counters.numbers if part == "counters" else replica.state.limits.free
    packed = copy.deepcopy(replica.state)
    counted = replica.machine.state_size() - type(replica.machine)(packed).state_size()
    real = sys.getsizeof(entries) + sum(map(sys.getsizeof, [*entries, *entries.values()]))
    # The count is the same on every Python, but strings have been 8 bytes smaller since 3.12.
    real += 8 * len(entries) if sys.version_info >= (3, 12) else 0
    assert 0.9 < counted / real < 1.5
    for name in entries:
        use.call(part, *{"counters": ("set", name, 0), "limits": ("reset_limit", name)}[part])
    assert replica.machine.state_size() == empty


def test_a_prefix_is_measured_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    replica = Replica(Application, format=NEWEST_FORMAT)
    use = OrdinaryUse(replica, random.Random(0))
    use.call("dicts", "write", "shop:orders", {"old": bytes(100_000)}, {}, {})
    for prefix in ("shop", "other"):
        use.call("_quotas", "set_prefix_quota", prefix, 150_000)
    assert replica.machine.room() == 0, "commands are judged until all prefixes have been measured"
    assert 49_000 < replica.machine.room() < 50_000
    monkeypatch.delattr(ByteTable, "size_with_prefix")
    use.call("dicts", "write", "shop:orders", {"old": None, "new": bytes(20_000)}, {}, {})
    replica.call(Application.rearrange, "table")
    assert 129_000 < replica.machine.room() < 130_000


class Tenants(Replicated):
    shared: kit.Sets
    by_name: dict[str, kit.Sets]

    def __init__(self) -> None:
        self.shared, self.by_name = kit.Sets(), {}

    @command
    def fill(self) -> None:
        self.shared.add("set", [b"%05d" % number * 20 for number in range(1000)])

    @command
    def archive(self, name: str) -> None:
        self.by_name[name], self.shared = self.shared, kit.Sets()

    @command
    def drop(self, name: str) -> None:
        del self.by_name[name]


class TenantsV2(Replicated, name="Tenants", version=2, before=Tenants):
    merged: kit.Sets

    def __init__(self) -> None:
        self.merged = kit.Sets()

    def upgrade(self, old: Tenants) -> None:
        self.merged = old.by_name["b"]

    @command
    def empty(self) -> None:
        self.merged.discard("set", self.merged.contents("set"))


async def test_a_part_counts_once_wherever_a_command_or_an_upgrade_moves_it() -> None:
    replica = Replica(Tenants, format=NEWEST_FORMAT)

    def full_sets() -> float:
        replica.machine.size.advance(60)
        return round(replica.machine.state_size() / 130_000, 1)

    for count, name in enumerate("ab", 1):
        replica.call(Tenants.fill)
        assert full_sets() == count
        replica.call(Tenants.archive, name)
        assert full_sets() == count
    replica.call(Tenants.drop, "a")
    replica.call(Tenants.fill)
    snapshot = await replica.snapshot()
    replica.machine = type(replica.machine)(TenantsV2())
    replica.machine.restore(snapshot)
    assert full_sets() == 2
    await replica.upgrade(2)
    assert full_sets() == 1
    replica.call(TenantsV2.empty)
    assert full_sets() == 0


def test_the_account_of_an_older_pickle_loads() -> None:
    state = "(N(dVby_name\n(dVq\nI5\nssVsize\nI5\nst"
    sizes = pickle.loads(f"craftify_ffi._replicated.counted_size\nSizes\n)\x81{state}b.".encode("latin-1"))
    sizes.add("q", 2)
    assert (type(sizes), sizes.size, sizes.usage("q")) == (ledger.Sizes, 7, 7)


async def test_a_dict_set_makes_few_python_calls(raft_cluster: RaftClusters) -> None:
    """Counts each entry into a function of the package, from the handle to the node's report of its size."""
    cluster = await raft_cluster(SharedState, nodes=1, state_quota="100MB")
    package, counts = kit.__file__.removesuffix("kit/__init__.py"), []

    def count(frame: Any, event: str, _: object) -> None:
        counts[-1] += event == "call" and frame.f_code.co_filename.startswith(package)

    async with kit.on(cluster.leader.raft) as shared:
        # Once the history is full, each write also discards a change.
        await shared.within(60).dict("values").update(dict.fromkeys(map(str, range(10_000)), 0))
        values = shared.dict("values")
        for number in range(100):
            counts.append(0)
            sys.setprofile(count)
            try:
                await values.set(f"new key {number}", number)
            finally:
                sys.setprofile(None)
    # Background tasks add to some of the counts.
    assert 50 < sorted(counts)[10] <= MAX_CALLS_PER_SET
