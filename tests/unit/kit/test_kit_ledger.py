"""The ledger has the size of the kit after every command, in total and by prefix."""

import copy
import pickle
import random
import sys

import pytest

from raftify_ffi import Replicated, command, kit
from raftify_ffi._capacity import ledger
from raftify_ffi._formats import NEWEST_FORMAT
from raftify_ffi._tables.byte_table import ByteTable
from raftify_ffi.kit import SharedState
from support.kit.ledger import Application
from support.kit.random_commands import OrdinaryUse
from support.replicated.replica import Replica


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
    # The count is part of the library format, and allows 8 bytes more for a string than Python needs.
    real += 8 * len(entries)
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
