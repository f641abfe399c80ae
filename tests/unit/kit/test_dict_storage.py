"""The storage of dicts: its indexes, its snapshots in both library formats, and its expiry."""

import math
import random
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec import msgpack

from raftify_ffi import Refused, Timed
from raftify_ffi._classes import timed
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._formats import prefix_for
from raftify_ffi._node.classes.alarm_clock import _when
from raftify_ffi._tables import byte_table, field, ordered
from raftify_ffi.kit import Dicts, Queues
from raftify_ffi.kit._common.rows import Rows
from raftify_ffi.kit._dicts import history as dict_history
from raftify_ffi.kit._dicts import state
from support.kit.clock import later
from support.replicated.digest_passes import differences
from support.replicated.replica import Replica

SEEDS = 3
NAMES = ("", "a", "a\0", "b" * 40)
KEYS = ("", "\0", "k", "k\0", "ka", "kb", "kba", "l", "m", "é", "\U0010ffff", "\U0010ffffx")
ONE = msgpack.encode(1)


@pytest.fixture
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(byte_table, "_MAX_PAGE_BYTES", 100)
    monkeypatch.setattr(field, "PIECE_ENTRIES", 5)
    monkeypatch.setattr(ordered, "_BUCKET_BITS", 2)
    monkeypatch.setattr(state, "_MAX_CLEARED_KEYS", 2)
    monkeypatch.setattr(dict_history, "_MAX_KEPT_CHANGES", 10)


def rows_of(snapshot: bytes) -> dict[str, Any]:
    """Returns the dict fields of a snapshot."""
    fields: dict[str, Any] = {}
    at = 5 + int.from_bytes(snapshot[1:5], "big")
    while row := msgpack.decode(snapshot[at + 5 : (at := at + 5 + int.from_bytes(snapshot[at + 1 : at + 5], "big"))]):
        if isinstance(row[1], dict):
            fields.setdefault(row[0], {}).update(row[1])
    return fields


class Pair:
    """Two replicas, of which the second is restored from snapshots, and a model of their keys."""

    def __init__(self, draw: random.Random) -> None:
        self.draw, self.replicas = draw, [Replica(Dicts, format=1), Replica(Dicts, format=1)]
        #: The data and version of each key, linked as in format 1.
        self.linked: Rows[str, str, Any] = Linked()
        self.deadlines: dict[tuple[str, str], float] = {}
        self.now = 0.0

    def call(self, method: Any, *arguments: Any) -> Any:
        first, second = (replica.call(method, *arguments) for replica in self.replicas)
        assert first == second
        return first

    def write(self, name: str, key: str, data: bytes | None, version: int, ttl: float | None) -> None:
        self.deadlines.pop((name, key), None)
        if data is None:
            self.linked.pop(name, key)
            return
        self.linked.put(name, key, (data, version))
        if ttl:
            self.deadlines[name, key] = self.now + ttl

    def report_time(self) -> None:
        for replica in self.replicas:
            call = signature_of(Timed.pass_time).write((1, self.now, replica.machine.index), {})
            prefix = prefix_for(Timed.pass_time.formats, replica.format)
            replica.apply(prefix + replica.machine.interface.beginning("pass_time") + call)

    def step(self) -> None:
        draw, dicts = self.draw, self.replicas[0].state
        name, key, ttl = draw.choice(NAMES), draw.choice(KEYS), draw.choice([None, None, 2.0, 2.5, 9.0])
        item = self.linked.get(name, key)
        match draw.randrange(5 if self.replicas[0].format == 1 else 8):
            case 0:
                self.report_time()
                self.now += 1.0
                self.report_time()
                # The order of equal deadlines decides the order of `ends`, so it is taken from the history.
                order = {(one.name, one.key): number for number, one in dicts.changes.items()}
                due = [at for at, deadline in self.deadlines.items() if deadline <= self.now]
                for at in sorted(due, key=lambda at: order.get(at, 0)):
                    self.write(*at, None, 0, None)
            case 5:
                total = self.call(Dicts.increment_key, name, key, 2, ttl, True)
                assert total == (msgpack.decode(item[0]) if item else 0) + 2
                left = self.deadlines[name, key] - self.now if (name, key) in self.deadlines else None
                self.write(name, key, msgpack.encode(total), dicts.newest(name), left if item else ttl)
            case 6:
                assert self.call(Dicts.touch_key, name, key, ttl) == (item is not None)
                if item:
                    self.write(name, key, *item, ttl)
            case 7:
                keys = sorted(one for one in self.linked.keys(name) if one.startswith(key[:1]))
                assert self.call(Dicts.clear_keys, name, key[:1], None) == (
                    len(keys[:2]),
                    keys[1] if keys[2:] else None,
                )
                for one in keys[:2]:
                    self.write(name, one, None, 0, None)
            case _:
                values = {one: draw.choice([None, ONE, ONE, ONE]) for one in draw.sample(KEYS, draw.choice([1, 4]))}
                version = self.call(Dicts.write, name, values, {}, dict.fromkeys(values, ttl) if ttl else {})
                for one, data in values.items():
                    self.write(name, one, data, version, ttl)

    def check(self) -> None:
        prefix, after = self.draw.choice(KEYS)[:1], self.draw.choice([None, *KEYS])
        for dicts in (replica.state for replica in self.replicas):
            assert dicts.name_page("", None, 9) == {name: self.linked.count(name) for name in sorted(self.linked.ends)}
            for name in NAMES:
                expected = [(key, self.linked.get(name, key)) for key in self.linked.keys(name)]
                assert list(dicts.contents(name).items.items()) == expected
                found = [(key, *item) for key, item in sorted(expected) if key.startswith(prefix)]
                found = [one for one in found if after is None or one[0] > after]
                assert dicts.key_page(name, prefix, after, 3)[:2] == (found[:3], found[2][0] if found[3:] else None)
                for key, _ in expected:
                    assert math.isfinite(dicts.key_ttl(name, key)) == ((name, key) in self.deadlines)


class Linked(Rows[str, str, tuple[bytes, int]]):
    pass


@pytest.mark.usefixtures("small_limits")
@pytest.mark.parametrize("seed", range(SEEDS))
async def test_dicts_match_a_model_across_snapshots_and_formats(seed: int) -> None:
    pair = Pair(random.Random(seed))
    first, second = pair.replicas
    for number in range(20):
        first.format = second.format = 1 + number // 7
        for _ in range(8):
            pair.step()
            pair.check()
        expected = msgpack.decode(msgpack.encode([pair.linked.items, pair.linked.ends]))
        pieces: Any = await first.machine.snapshot()
        index = first._index
        entries: list[bytes] = []
        second.apply = lambda entry, log=entries.append: (log(entry), Replica.apply(second, entry))[1]
        for _ in range(12):  # commands continue while the snapshot is encoded
            pair.step()
        del second.apply
        snapshot = b"".join([piece async for piece in pieces])
        if first.format == 1:
            assert [rows_of(snapshot)["items.items"], rows_of(snapshot)["items.ends"]] == expected
        second.machine.restore(snapshot)
        second._index = index
        for entry in entries:
            second.apply(entry)
        pair.check()
        assert not await differences(first.machine.digest, second.machine.digest)


def test_keys_that_expire_together_read_as_absent_before_they_are_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(timed, "MAX_ALARMS_PER_COMMAND", 1)
    dicts = Dicts()
    dicts.write("d", dict.fromkeys("abcdefz", ONE), {}, dict.fromkeys("abcdef", 5.0))
    later(dicts, 5)
    assert dicts.key_count("d") == 6 and [*dicts.contents("d").items] == ["z"]
    assert dicts.key_page("d", "", None, 2)[:2] == ([], "c")
    assert (dicts.get("d", "b"), dicts.key_ttl("d", "b"), dicts.touch_key("d", "b", 9.0)) == (None, None, False)
    assert dicts.write_each("d", {"b": None}, [1], {}) == [0]
    assert dicts.increment_key("d", "c", 5, None, True) == 5
    dicts.write("d", {"d": ONE}, {"d": 0}, {})
    later(dicts, 1)
    assert dicts.key_count("d") == 3 and sorted(dicts.contents("d").items) == ["c", "d", "z"]


@pytest.mark.parametrize(
    ("value", "create", "code"),
    [
        (None, False, "missing"),
        ("1", True, "not_an_integer"),
        (True, True, "not_an_integer"),
        (2**64 - 1, True, "overflow"),
    ],
)
def test_a_rejected_increment_changes_nothing(value: Any, create: bool, code: str) -> None:
    dicts = Dicts()
    dicts.write("d", {"k": value and msgpack.encode(value)}, {}, {})
    before = dicts.contents("d")
    with pytest.raises(Refused, match="key 'k' in the dict 'd'") as refused:
        dicts.increment_key("d", "k", 1, None, create)
    assert (refused.value.code, dicts.contents("d")) == (code, before)


def test_the_leader_starts_long_delays_before_they_accumulate() -> None:
    dicts, queues = Dicts(), Queues()
    dicts.write("d", {"k": ONE}, {}, {"k": 86400.0})
    for number in range(timed.MAX_ALARMS_PER_COMMAND):
        queues.alarms.set(str(number), 86400.0)
    for part in (dicts, queues):
        assert _when(SimpleNamespace(state=part), (), 0, 7.0, {}) < 7.05


@pytest.mark.parametrize("format", [1, 2])
def test_forgetting_a_short_lived_dict_wakes_no_watcher_of_a_key(format: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dict_history, "_MAX_KEPT_CHANGES", 40)
    dicts, feed_wakes = Dicts(), 0
    dicts.raft._format = format
    for number in range(100):
        changed = dicts.raft._changed = set()
        dicts.write(f"order {number}", {"k": ONE}, {}, {})
        dicts.write(f"order {number}", {"k": None}, {}, {})
        assert () not in changed and ("data", ...) not in changed
        feed_wakes += ("newest", ...) in changed
    assert dicts.gone and (format == 1 or feed_wakes <= 10)


@pytest.mark.parametrize("size", [1, 900], ids=["many changes", "large changes"])
@pytest.mark.parametrize(("name", "prefix"), [("absent", ""), ("busy", "quiet")])
def test_a_reader_whose_keys_do_not_change_never_falls_behind(
    name: str, prefix: str, size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dict_history, "_MAX_KEPT_CHANGES", 40)
    monkeypatch.setattr(dict_history, "_MAX_KEPT_BYTES", 8000)
    dicts, known, since = Dicts(), 0, 0
    for number in range(200):
        for other, data in (("busy", bytes(size)), (str(number), ONE), (str(number), None)):
            dicts.write(other, {"k": data}, {}, {})
            if known != (known := dicts.newest_with_prefix(name, prefix) if prefix else dicts.newest(name)):
                found, since = dicts.changes_with_prefix(name, since, prefix)
                assert not found


@pytest.mark.parametrize("ttl", [5, "5", "5s", timedelta(seconds=5), 0, -1.0, math.nan], ids=repr)
def test_a_ttl_from_a_command_of_the_application_expires(ttl: Any) -> None:
    """The arguments of such a call are not validated."""
    dicts = Dicts()
    dicts.write("d", dict.fromkeys(("set", "touched", "other"), ONE), {}, {"set": ttl, "other": 9.0})
    dicts.touch_key("d", "touched", ttl)
    dicts.increment_key("d", "incremented", 1, ttl, True)
    later(dicts, 4)
    assert dicts.key_count("d") == (4 if ttl in (5, "5", "5s", timedelta(seconds=5)) else 1)
    later(dicts, 1)
    assert [*dicts.contents("d").items] == ["other"]
    later(dicts, 4)
    assert dicts.names() == []


@pytest.mark.parametrize(("data", "ttls"), [("not bytes", {}), (ONE, {"k": "soon"})], ids=["value", "ttl"])
def test_an_invalid_write_from_a_command_of_the_application_stores_nothing(data: Any, ttls: Any) -> None:
    dicts = Dicts()
    with pytest.raises((TypeError, ValueError)):
        dicts.write("d", {"k": data}, {}, ttls)
    assert (dicts.names(), dicts.name_page("", None, 9), dicts.items.fresh) == ([], {}, {})


def test_a_new_leader_reports_the_time_immediately_so_that_ttls_read_correctly() -> None:
    dicts = Dicts()
    dicts.write("d", {"k": ONE}, {}, {"k": 1800.0})
    later(dicts, 0)
    machine = SimpleNamespace(state=dicts)
    assert (_when(machine, (), 0, 0.0, {}), _when(machine, (), 1, 0.0, {})) == (180.0, 0.0)


@pytest.mark.parametrize(("value", "ttls"), [("not bytes", {}), (ONE, {"bad": "no duration"})], ids=["value", "ttl"])
def test_a_write_that_fails_after_its_first_key_keeps_the_change_feed_intact(
    value: Any, ttls: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A command of the application can pass such arguments. Format 3 loses track of the history, also on replay."""
    monkeypatch.setattr(dict_history, "_MAX_KEPT_CHANGES", 3)
    old, new = Dicts(), Dicts()
    old.raft._format = 3
    for dicts in (old, new):
        versions = [dicts.write("d", {key: ONE}, {}, {}) for key in "abc"]
        with pytest.raises((TypeError, ValueError)):
            dicts.write("d", {"good": ONE, "bad": value}, {}, ttls)
        dicts.write("d", {"later": ONE}, {}, {})
    assert [change.key for change in new.changes_since("d", versions[-1]).changes] == ["good", "later"]
    assert (new.oldest, new.size) == (min(new.changes), sum(change.size for change in new.changes.values()))
    assert old.oldest == 0
    assert {number: change.key for number, change in old.changes.items()} == {1: "b", 2: "c", 3: "later"}
