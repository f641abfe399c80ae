"""A draft over a table behaves like a table that has the same writes."""

import copy
import random
from itertools import islice

import pytest

from raftify_ffi._datastore.commands import draft_rows
from raftify_ffi._datastore.commands.draft_rows import DraftRows
from raftify_ffi._tables import byte_table
from raftify_ffi._tables.byte_table import ByteTable


def random_key(rng):
    return bytes(rng.choices(b"\0a\xc1\xff", k=rng.randint(1, 4)))


def random_value(rng):
    return bytes(rng.choices(b"\0x\xc1", k=rng.choice([1, 5, 200, 201])))


def random_range(rng):
    return rng.choice([b"", random_key(rng)]), rng.choice([None, random_key(rng)])


@pytest.mark.parametrize("seed", range(3))
def test_a_draft_agrees_with_a_table(monkeypatch, seed):
    rng, committed = random.Random(seed), ByteTable()
    monkeypatch.setattr(byte_table, "_MAX_PAGE_BYTES", 600)
    monkeypatch.setattr(draft_rows, "_MAX_CHANGES", rng.choice([10, 1000]))
    monkeypatch.setattr(draft_rows, "_MIN_MERGED_CHANGES", rng.choice([2, 50]))
    for _ in range(100):
        committed.put(random_key(rng), random_value(rng))
    before = list(committed.scan())
    draft, model = DraftRows(committed), copy.copy(committed)

    scans = []
    for _ in range(400):
        key, value, bounds = random_key(rng), random_value(rng), random_range(rng)
        if rng.random() < 0.55:
            assert draft.put(key, value) == model.put(key, value)
        else:
            assert draft.pop(key) == model.pop(key)

        key = random_key(rng)
        assert (len(draft), draft.size, draft.get(key)) == (len(model), model.size, model.get(key))
        assert draft.find_prefix(key) in (list(model.scan_prefix(key)) or [None])
        if rng.random() < 0.1:
            assert draft.count(*bounds) == model.count(*bounds)
            reverse = rng.random() < 0.5
            scans = [*scans[-3:], (draft.scan(*bounds, reverse), model.scan(*bounds, reverse))]
        for found, expected in scans:
            assert list(islice(found, 2)) == list(islice(expected, 2))

    assert list(draft.merged().scan()) == list(draft.scan()) == list(model.scan())
    assert list(committed.scan()) == before


def test_removing_the_first_entry_in_a_loop_takes_linear_time(monkeypatch):
    committed, scan, steps = ByteTable(), ByteTable.scan, []
    committed.extend((b"%05d" % number, b"x") for number in range(2000))
    monkeypatch.setattr(ByteTable, "scan", lambda *arguments: (steps.append(0) or one for one in scan(*arguments)))

    draft = DraftRows(committed)
    while first := next(draft.scan(), None):
        draft.pop(first[0])
    assert len(steps) < 2000 * 30
