"""Retention deletes what has expired, and never what a time within its period needs."""

import math
import random

import pytest

from raftify_ffi._archive.catalog import Catalog, open_destination
from raftify_ffi._archive.layout import Period
from raftify_ffi._archive.retention import expire
from support.archive.objects import fill, spans

OLD, CURRENT = Period(10, "aa", "aa", "start"), Period(50, "aa", "aa", "gap")


@pytest.fixture
def catalog(tmp_path, monkeypatch):
    monkeypatch.setattr("os.fsync", lambda descriptor: None)
    return Catalog(open_destination(tmp_path))


def apply_retention(catalog, now_us, keep_us, current=CURRENT):
    expire(catalog, current, now_us, keep_us)


def restorable_indexes(catalog):
    found = set()
    for extent in map(catalog.extent, catalog.periods()):
        if extent.bases:
            list(catalog.chain(extent.period, extent.bases[0].index, extent.last_index))  # raises at a hole
            found.update(range(extent.bases[0].index, extent.last_index + 1))
    return found


def test_the_base_before_the_period_stays_with_the_log_after_it(catalog):
    fill(catalog, OLD, bases=[10], chunks=[(11, 20)], marks=[(20, 2500)])
    fill(catalog, CURRENT, bases=[50, 65, 85], chunks=[(51, 60), (61, 70), (71, 90)], marks=[(60, 6050), (90, 9500)])
    apply_retention(catalog, 9500, math.inf)
    assert restorable_indexes(catalog) == {*range(10, 21), *range(50, 91)}
    assert [mark.index for mark in catalog.marks(CURRENT)] == [90]

    apply_retention(catalog, 9500, 1500)
    assert catalog.periods() == [CURRENT]
    assert [base.index for base in catalog.bases(CURRENT)] == [65, 85]
    assert spans(catalog.chunks(CURRENT)) == [(61, 70), (71, 90)]


@pytest.mark.parametrize(("now_us", "last_mark_us"), [(10**15, 9000), (9000, 10**15)])
def test_one_clock_that_jumps_ahead_deletes_nothing(catalog, now_us, last_mark_us):
    fill(catalog, CURRENT, bases=[50, 85], chunks=[(51, 90)], marks=[(90, last_mark_us)])
    apply_retention(catalog, now_us, 4000)
    assert min(restorable_indexes(catalog)) == 50


def test_the_latest_state_stays_until_a_newer_one_has_a_base(catalog):
    fill(catalog, OLD, bases=[10], chunks=[(11, 20)])
    fill(catalog, CURRENT, chunks=[(51, 90)])
    apply_retention(catalog, 10**15, 1)
    assert (max(restorable_indexes(catalog)), spans(catalog.chunks(CURRENT))) == (20, [(51, 90)])


def test_a_copy_of_a_cluster_does_not_shorten_the_history_of_the_original(catalog):
    fill(catalog, OLD, bases=[10, 55], chunks=[(11, 30), (31, 60)])
    fill(catalog, copy := Period(60, "aa", "bb", "start"), bases=[60])
    apply_retention(catalog, 6000, 100, copy)
    assert min(restorable_indexes(catalog)) == 10


@pytest.mark.parametrize("seed", range(3))
def test_retention_that_is_interrupted_anywhere_leaves_every_kept_time_restorable(catalog, monkeypatch, seed):
    draw = random.Random(seed)
    for period in (OLD, CURRENT):
        start, end = period.start, period.start + 30
        for _archiver in range(2):
            cuts = [start, *sorted(draw.sample(range(start + 1, end), 4)), end]
            chunks = [(before + 1, last) for before, last in zip(cuts, cuts[1:])]  # noqa: RUF007
            fill(catalog, period, bases=draw.sample(range(start, end), 2), chunks=chunks)
    cutoff = draw.randrange(10, 80)
    needed = {index for index in restorable_indexes(catalog) if index >= cutoff}
    delete = catalog.destination.delete

    def delete_and_check(keys):
        for key in keys:
            delete([key])
            assert needed <= restorable_indexes(catalog)

    monkeypatch.setattr(catalog.destination, "delete", delete_and_check)
    apply_retention(catalog, 8000, 8000 - cutoff * 100)
    assert all(sum(base.index <= cutoff for base in catalog.bases(period)) <= 1 for period in catalog.periods())


@pytest.mark.parametrize("current", [CURRENT, Period(50, "aa", "bb", "start"), Period(5, "aa", "aa", "rollback", 2)])
def test_the_state_before_a_long_pause_stays_until_a_later_base_is_old_enough(catalog, caplog, current):
    fill(catalog, OLD, bases=[10], chunks=[(11, 20)])
    fill(catalog, current, bases=[90], marks=[(90, 9600)])
    apply_retention(catalog, 9600, 1000, current)
    assert restorable_indexes(catalog) == {*range(10, 21), 90}
    with caplog.at_level("INFO", "raftify"):
        apply_retention(catalog, 9600, 500, current)
    assert catalog.periods() == [current] and f"deleting the expired base backup {OLD.folder}" in caplog.text
