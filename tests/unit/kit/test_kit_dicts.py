"""Dicts, counters, sets and limits, without a cluster (docs/kit/dicts.md)."""

import pytest

from raftify_ffi import Refused
from raftify_ffi.kit._counters import Counters
from raftify_ffi.kit._dicts.items import Item
from raftify_ffi.kit._dicts.state import Dicts
from raftify_ffi.kit._limiters.state import Limits
from raftify_ffi.kit._sets import Sets
from support.kit.clock import later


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
