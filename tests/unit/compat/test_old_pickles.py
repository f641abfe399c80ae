"""Values that earlier releases have pickled still load, although their classes have moved or gained attributes."""

import asyncio
import importlib.util
import pickle
import sys

import pytest

from raftify_ffi._old_data.old_modules import MOVED
from support.compat import pickled_values
from support.compat.pickled_values import ADDR, Reminders, values
from support.harness import one_node
from support.locations import DATA

RELEASES = ["5ebaf16", "f1f01b3", "57dec56", "9f031a1", "8c29328", "52cb4bf", "4cbfbb0", "af2421d", "afa13a8"]
BEFORE_0_5_0 = ["6caa62d", *RELEASES[:4]]
#: The releases in which `changed_code` defaulted to "report". A pickled `Config` keeps its settings.
REPORTING_CHANGED_CODE = ["52cb4bf", "4cbfbb0", "af2421d", "afa13a8"]
RECORDED = DATA / "pickles-5ebaf16.txt"
PICKLES = dict(line.split() for line in RECORDED.read_text().splitlines())


@pytest.fixture(autouse=True)
def _recorded_module_name(monkeypatch):
    """The recorder runs as a script, so its pickles name it as a top-level module."""
    monkeypatch.setitem(sys.modules, "pickled_values", pickled_values)


@pytest.mark.parametrize("name", PICKLES)
def test_a_pickle_loads_as_the_current_class(name):
    value = pickle.loads(bytes.fromhex(PICKLES[name]))
    assert (value if isinstance(value, type) else type(value)).__name__ == name


def test_every_old_module_leads_to_one_that_exists():
    """Python imports a module's packages first, so those must exist too."""
    needed = {*MOVED.values(), *(old.rpartition(".")[0] for old in MOVED)} - {"", *MOVED}
    assert [name for name in needed if importlib.util.find_spec(f"raftify_ffi.{name}") is None] == []
    assert MOVED.keys().isdisjoint(MOVED.values())


def recorded(commit):
    lines = (DATA / "pickles" / f"{commit}.txt").read_text().splitlines()
    return {name: bytes.fromhex(data) for name, data in map(str.split, lines)}


@pytest.mark.parametrize("commit", ["6caa62d", *RELEASES])
def test_every_public_value_equals_the_one_that_is_built_today(commit):
    for name, data in recorded(commit).items():
        if name != "reminders":
            loaded, built = pickle.loads(data), pickle.loads(pickle.dumps(values()[name]))
            assert type(loaded) is type(built), name
            expected = repr(built)
            if commit in BEFORE_0_5_0:
                expected = expected.replace("trailing_entries=1000000000", "trailing_entries=10000")  # their default
            if commit in REPORTING_CHANGED_CODE:
                expected = expected.replace("changed_code='refuse'", "changed_code='report'")
            assert repr(loaded) == expected or " object at " in repr(built), name
            assert [one for one in dir(built) if hasattr(built, one) and not hasattr(loaded, one)] == [], name


@pytest.mark.parametrize("commit", RELEASES)
def test_a_replicated_object_keeps_its_alarms_and_runs_commands(commit):
    reminders = pickle.loads(recorded(commit)["reminders"])
    reminders.remind("middle", 15)
    assert reminders.raft.index == 3
    reminders.pass_time(0, 30.0, 3)
    assert reminders.fired == ["early", "middle", "late"]


@pytest.mark.parametrize("commit", RELEASES)
async def test_a_client_reaches_a_cluster(commit, tmp_path):
    async with one_node(tmp_path, Reminders()) as raft:
        for name in ("BlockingClient", "RaftServiceClient"):
            data = recorded(commit)[f"raftify_ffi.{name}"]
            client = pickle.loads(with_address(data, raft.addr))
            if name == "BlockingClient":
                await asyncio.to_thread(client.call, Reminders.remind, name, 1000.0)
                await asyncio.to_thread(client.close)
            else:
                async with client:
                    await client.call(Reminders.remind, name, 1000.0)
        assert list(raft.store.alarms.times) == ["BlockingClient", "RaftServiceClient"]


def with_address(data, addr):
    """Replaces the recorded address. The frame's header is dropped, because its length changes."""
    old, new = (bytes([len(one)]) + one.encode() for one in (ADDR, addr))
    assert old in data
    return data[:2] + data[11:].replace(old, new)
