"""The library's parts follow the library format: older snapshots load, and older commands replay unchanged."""

import pytest
from msgspec import msgpack

from raftify_ffi import Refused, Timed, command
from raftify_ffi._classes.definition.description import description_of_part
from raftify_ffi._classes.definition.hashes import hash_of
from raftify_ffi._classes.definition.replicated import interface_of
from raftify_ffi._classes.snapshot.framing import head_of
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi._model.store import placed
from raftify_ffi.kit import Dicts, Queues, SharedState


class Replica:
    def __init__(self, state):
        self.machine, self.index = DeterministicMachine(state), 0
        self.apply(1, self.machine.bootstrap.entry)

    def apply(self, format, entry):
        self.index += 10
        answer = self.machine.apply(entry, placed(self.machine.interface.version, False, format)(self.index, 1, 1.0))
        return answer and msgpack.decode(answer)

    def call(self, format, name, **arguments):
        return self.apply(format, msgpack.encode(["Dicts", 1, name, {"name": "d", "ttls": {}, **arguments}, ["dicts"]]))

    def write(self, format, keys, **versions):
        return self.call(format, "write", values=dict.fromkeys(keys, b"\x01"), versions=versions)

    async def snapshot(self):
        return b"".join([chunk async for chunk in await self.machine.snapshot()])

    def change_versions(self):
        return [change.version for change in self.machine.state.dicts.changes_since("d", 0).changes]


def test_the_version_hash_of_the_kit_is_that_of_release_5ebaf16():
    assert hash_of(interface_of(SharedState)).hex() == "f28c5496b9b565714ca022188e120a7b"


async def test_format_1_behaves_and_is_stored_as_before():
    replica = Replica(SharedState())
    assert replica.write(1, "abc") == 20 and replica.change_versions() == [20, 20, 20]
    with pytest.raises(Refused, match=r"^Dicts has no command 'write_each'$"):
        replica.call(1, "write_each", values={}, sizes=[])
    snapshot = await replica.snapshot()
    assert head_of(snapshot)["format"] == 1 and b"_last_version" not in snapshot and b"write_each" not in snapshot


async def test_a_replica_changes_format_at_the_same_entry_whichever_snapshot_it_loads():
    steps = [(1, "ab"), (1, "c"), (2, "abc"), (2, "d"), (2, "abcde")]
    original = Replica(SharedState())
    for format, keys in steps:
        original.write(format, keys)
    versions = original.change_versions()
    assert versions[:3] == [20, 20, 30] and versions[2:] == sorted(set(versions[2:]))
    for restored_after in range(len(steps)):
        replica = Replica(SharedState())
        for step, (format, keys) in enumerate(steps):
            replica.write(format, keys)
            if step == restored_after:
                snapshot, index, replica = await replica.snapshot(), replica.index, Replica(SharedState())
                assert head_of(snapshot)["format"] == format
                replica.machine.restore(snapshot)
                replica.index = index
        assert await replica.snapshot() == await original.snapshot()


def test_if_version_accepts_the_version_of_a_change_until_its_key_is_written_again():
    for count in range(1, 10):
        replica = Replica(SharedState())
        stale = [replica.write(1, "a"), replica.write(1, "a") - 1, replica.write(2, "a"), replica.write(2, "a")]
        replica.write(2, "abcdefghi"[:count])
        for version in stale:
            with pytest.raises(Refused, match="not the expected"):
                replica.write(2, "", a=version)
        first_change = replica.change_versions()[-count]
        replica.write(2, "a", a=first_change)
        with pytest.raises(Refused, match="not the expected"):
            replica.write(2, "", a=first_change)


def test_no_format_lists_the_internal_command():
    for format, expected in ((1, ["write"]), (2, ["clear_keys", "increment_key", "touch_key", "write", "write_each"])):
        interface = interface_of(SharedState).in_format(format)
        methods = description_of_part(interface, interface.parts["dicts"]).methods
        assert [method.name for method in methods if method.kind == "command"] == expected


class ConfigV1(Dicts, name="Config"):
    pass


class Config(Dicts, version=2, before=ConfigV1):
    def upgrade(self, old: ConfigV1) -> None:
        for field in ("alarms", "items", "changes", "oldest", "size", "versions", "gone"):
            setattr(self, field, getattr(old, field))


async def test_an_upgrade_that_predates_a_library_field_still_works():
    replica = Replica(ConfigV1())
    machine = DeterministicMachine(Config())
    machine.restore(await replica.snapshot())
    await machine.upgrade(2, 20)
    assert machine.interface.version == 2 and machine.state._last_version == 0


class Offers(Timed):
    expired: list[str]

    def __init__(self) -> None:
        super().__init__()
        self.expired = []

    @command
    def offer(self, name: str) -> None:
        self.alarms.set(name, 0.01)

    def on_alarm(self, name: str) -> None:
        self.expired.append(name)


async def test_the_alarms_of_a_whole_class_ring_in_the_newest_format(raft_cluster):
    cluster = await raft_cluster(Offers, nodes=1)
    await cluster.call(Offers.offer, "chair")
    while await cluster.read(lambda state: state.expired) != ["chair"]:
        pass
    with pytest.raises(Refused, match="pass_time"):
        await cluster.call(Offers.pass_time, 1, 1e9, 0)


def test_a_batch_of_writes_has_the_effect_of_the_same_writes_one_by_one():
    class Overriding(Dicts):
        pass

    def outcome(dicts):
        dicts.write("d", {"a": b"1", "b": b"1"}, {}, {})
        versions = dicts.write_each("d", {"a": None, "absent": None, "b": b"2", "c": b"3"}, [1] * 4, {"c": 5.0})
        return versions, dicts.write("d", {"e": b"4"}, {}, {}), dicts.contents("d"), dicts.changes, dicts.items.fresh

    assert outcome(Dicts()) == outcome(Overriding())


def test_busy_workers_are_counted_from_format_2_on():
    queues = Queues()
    for format, workers in ((1, 0), (2, 2)):
        queues.raft._format = format
        queues.put("mail", b"")
        queues.take("mail", f"worker {format}", 30.0)
        assert queues.counts("mail").workers == workers
