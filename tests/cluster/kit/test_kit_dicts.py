"""Dicts, counters, sets and limits, without a cluster (docs/kit/dicts.md)."""

import random

import pytest

from raftify_ffi import Refused
from raftify_ffi.kit._dicts import history as dict_history
from raftify_ffi.kit._dicts.history import Change
from raftify_ffi.kit._dicts.state import Dicts


@pytest.mark.parametrize("seed", [3, 1799032415])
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
                has_lost_a_change = bool(missed) and missed[0] not in dicts.changes.values()
                # Nothing is kept of an empty dict, so its readers go by the changes that other dicts have lost.
                known = {key: data for owner, key, data, number in made if owner == reader and number <= since}
                may_have_lost_one = not any(known.values()) and since < dicts.gone
                assert not found and (has_lost_a_change or may_have_lost_one)
                again += 1
                since = dicts.contents(reader).version
            readers[reader, pace] = since
    assert read > 1000 and again > 50 and codes == {"begin_again"}
    assert len(dicts.changes) <= 40 and dicts.size == sum(change.size for change in dicts.changes.values()) <= 300
