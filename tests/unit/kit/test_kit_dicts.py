"""Dicts, counters, sets and limits, without a cluster (docs/kit/dicts.md)."""

import random

import pytest
from kit_clock import later

from raftify_ffi import Refused
from raftify_ffi.kit._counters import Counters
from raftify_ffi.kit._dicts import history as dict_history
from raftify_ffi.kit._dicts.history import Change
from raftify_ffi.kit._dicts.items import Item
from raftify_ffi.kit._dicts.state import Dicts
from raftify_ffi.kit._limiters.state import Limits
from raftify_ffi.kit._sets import Sets


def test_a_write_with_versions_changes_all_its_keys_or_none() -> None:
    dicts = Dicts()
    first = dicts.write("money", {"ann": b"5", "bob": b"0"}, {"ann": 0}, {})
    assert dicts.get("money", "ann") == Item(b"5", first)
    with pytest.raises(
        Refused, match=rf"key 'ann' in the dict 'money' has version {first}, not the expected 0"
    ) as refused:
        dicts.write("money", {"bob": b"9", "ann": None}, {"bob": first, "ann": 0}, {})
    assert (refused.value.code, refused.value.data) == ("changed", {"version": first})
    assert dicts.contents("money").items == {"ann": Item(b"5", first), "bob": Item(b"0", first)}
    second = dicts.write("money", {"ann": None, "bob": b"5"}, {"ann": first, "bob": first}, {})
    third = dicts.write("money", {"ann": b"5"}, {"ann": 0}, {})
    assert first < second < third, "a key that is set again has a version that it never had"
    assert dicts.names() == ["money"]
    dicts.write("money", {"ann": None, "bob": None, "cid": None}, {}, {})
    assert dicts.names() == []


def test_a_key_expires_after_its_time_and_not_if_it_was_set_again() -> None:
    dicts = Dicts()
    dicts.write("codes", {"a": b"1", "b": b"2", "3 c": b"3"}, {}, dict.fromkeys(("a", "b", "3 c"), 60.0))
    dicts.write("codes 1", {"a": b"1"}, {}, {"a": 60.0})
    later(dicts, 59)
    assert len(dicts.contents("codes").items) == 3
    dicts.write("codes", {"b": b"for ever"}, {}, {})
    dicts.write("codes", {"3 c": b"longer"}, {}, {"3 c": 60.0})
    later(dicts, 1)
    assert [*dicts.contents("codes").items] == ["b", "3 c"]
    assert dicts.names() == ["codes"]
    later(dicts, 59)
    assert [*dicts.contents("codes").items] == ["b"]


@pytest.mark.parametrize("seed", [3])
def test_changes_give_each_change_once_or_say_that_one_has_to_begin_again(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dict_history, "_MAX_KEPT_CHANGES", 40)
    monkeypatch.setattr(dict_history, "_MAX_KEPT_BYTES", 300)
    monkeypatch.setattr(dict_history, "_MAX_REPLY_CHANGES", 3)
    chance, dicts = random.Random(seed), Dicts()
    made = list[Change]()
    readers = {(name, pace): 0 for name in ("busy", "quiet", "away") for pace in (0.5, 0.03)}
    codes, again, read = set[str | None](), 0, 0
    for _ in range(4000):
        name = chance.choices(("busy", "quiet", "away"), (95, 4, 1))[0]
        keys = chance.sample("abcdef", chance.choice((1, 1, 1, 5)))
        there = dicts.contents(name).items
        values = {key: chance.choice((None, b"x", b"y" * 20)) for key in keys}
        version = dicts.write(name, values, {}, {})
        changed = [(key, data) for key, data in values.items() if data is not None or key in there]
        made += [Change(name, *change, number) for number, change in enumerate(changed, version - len(changed) + 1)]
        for (reader, pace), since in readers.items():
            if chance.random() > pace:
                continue
            missed = [change for change in made if change.name == reader and change.version > since]
            found = list[Change]()
            try:
                while True:
                    part = dicts.changes_since(reader, since)
                    found += part.changes
                    since = part.version
                    if since >= version:
                        break
                assert found == missed
                read += len(found)
            except Refused as refused:
                codes.add(refused.code)
                assert not found and missed[0] not in dicts.changes.values(), "nothing was lost"
                again += 1
                since = dicts.contents(reader).version
            readers[reader, pace] = since
    assert read > 1000 and again > 50 and codes == {"begin_again"}
    assert len(dicts.changes) <= 40 and dicts.size == sum(change.size for change in dicts.changes.values()) <= 300


def test_counters_and_sets_that_are_empty_are_not_there() -> None:
    counters, sets = Counters(), Sets()
    assert [counters.add("visits", number) for number in (1, 5, -6)] == [1, 6, 0]
    assert (counters.set("visits", 7), counters.value("visits"), counters.value("other")) == (0, 7, 0)
    assert (counters.set("visits", 0), counters.numbers) == (7, {})
    assert (sets.add("seen", [b"a", b"b", b"a"]), sets.add("seen", [b"b", b"c"])) == (2, 1)
    assert (sets.has("seen", b"a"), sets.has("other", b"a"), sets.size("seen")) == (True, False, 3)
    assert (sets.discard("seen", [b"a", b"x"]), sets.contents("seen")) == (1, [b"b", b"c"])
    assert (sets.discard("seen", [b"b", b"c"]), sets.set_page("", None, 9)) == (2, {})


def test_a_limit_lets_its_burst_pass_and_then_its_rate() -> None:
    limits = Limits()
    now = limits.raft.now = 4e9

    def passed(name: str, tries: int) -> int:
        return sum(limits.take(name, 3.0, 7) == 0.0 for _ in range(tries))

    assert passed("mail", 20) == 7
    assert 0.3 < limits.take("mail", 3.0, 7) < 0.34
    limits.raft.now = now + 1.0
    assert passed("mail", 20) == 3
    assert limits.take("mail", 3.0, 7, 7) > 2.3
    limits.raft.now = now + 100.0
    assert limits.take("mail", 3.0, 7, 7) == 0.0
    with pytest.raises(Refused, match="can never admit 8 in one call"):
        limits.take("mail", 3.0, 7, 8)
    for number in range(5000):
        limits.raft.now += 3.0
        assert passed(f"visitor {number}", 1) == 1
    assert len(limits.free) < 1100, "those that are not in use are forgotten"
