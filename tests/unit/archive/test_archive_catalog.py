"""What an archive can restore follows from its objects alone."""

import io
from dataclasses import replace

import pytest

from raftify_ffi import CorruptData, FormatTooNew
from raftify_ffi._archive.catalog import Catalog, open_destination
from raftify_ffi._archive.layout import Period
from support.archive.objects import PERIOD, fill, spans


@pytest.fixture
def catalog(tmp_path):
    return Catalog(open_destination(tmp_path))


def test_periods_are_ordered_across_histories_and_other_files_are_ignored(catalog):
    periods = [PERIOD, Period(900, "aa", "aa", "gap"), Period(10**15, "aa", "0b", "start")]
    for period in periods:
        fill(catalog, period, bases=[period.start])
    for key in ["notes/x", "v2/photos/x", "v1/x/y/z", f"{PERIOD.folder}/base/.DS_Store", f"{PERIOD.folder}/log/x"]:
        catalog.destination.put(key, [], 0)
    assert catalog.periods() == periods
    assert [catalog.extent(period).last_index for period in periods] == [10, 900, 10**15]

    catalog.destination.put(f"v2/{'a' * 16}_{'a' * 32}/x", [], 0)
    with pytest.raises(FormatTooNew, match="upgrade"):
        catalog.periods()


def test_a_period_ends_at_its_newest_mark_or_entry(catalog):
    fill(catalog, bases=[12], chunks=[(11, 20)], marks=[(20, 2500), (20, 99_000)])
    assert catalog.extent(PERIOD).until_us == 99_000
    fill(catalog, chunks=[(21, 10_001)])
    extent = catalog.extent(PERIOD)
    assert (extent.last_index, extent.until_us, extent.log_bytes, extent.is_broken) == (10_001, 1_000_100, 10, False)


def test_the_chunks_of_two_archivers_form_one_chain(catalog):
    fill(catalog, bases=[10], chunks=[(11, 15), (21, 25), (26, 40), (11, 13), (14, 30), (31, 40)])
    assert spans(catalog.chain(PERIOD, 13, 40)) == [(11, 15), (14, 30), (26, 40)]
    assert not catalog.extent(PERIOD).is_broken


@pytest.mark.parametrize("rest", [{"chunks": [(21, 25), (26, 30)]}, {"marks": [(20, 3000)]}])
def test_missing_entries_are_named(catalog, rest):
    fill(catalog, bases=[10], chunks=[(11, 15)])
    fill(catalog, **rest)
    extent = catalog.extent(PERIOD)
    chain = catalog.chain(PERIOD, 10, extent.last_index)
    assert extent.is_broken and next(chain).last == 15
    with pytest.raises(CorruptData, match=f"entries 16 to 20 are missing.*{PERIOD.log_position(20)}"):
        next(chain)


@pytest.mark.parametrize("damage", ["changed", "truncated", "deleted", "renamed"])
def test_a_damaged_object_is_named(catalog, tmp_path, damage):
    fill(catalog, bases=[10], chunks=[(11, 15)])
    (base,), (chunk,) = catalog.bases(PERIOD), catalog.chunks(PERIOD)
    catalog.read_base(base, file := io.BytesIO())
    assert (file.getvalue(), catalog.read_chunk(chunk)) == (b"base", b"chunk")

    path = tmp_path / chunk.key
    if damage == "deleted":
        path.unlink()
    elif damage == "renamed":
        path.rename(path.with_name(path.name.replace("-1500-", "-1600-")))
        (chunk,) = catalog.chunks(PERIOD)
    else:
        path.write_bytes(b"chunK" if damage == "changed" else b"chun")
    with pytest.raises(CorruptData, match=chunk.key):
        catalog.read_chunk(chunk)


def test_a_later_history_of_one_cluster_comes_last_although_its_indexes_are_lower(catalog):
    periods = [PERIOD, Period(900, "aa", "aa", "gap"), Period(5, "aa", "aa", "rollback", 2)]
    for period in periods:
        fill(catalog, period, bases=[period.start])
    assert catalog.periods() == periods
    assert [catalog.has_later_period(period) for period in periods] == [True, True, False]


def test_a_repeated_check_lists_as_much_in_a_large_archive_as_in_a_small_one(catalog, monkeypatch):
    monkeypatch.setattr("os.fsync", lambda descriptor: None)
    objects, counts = catalog.destination.objects, []
    for first, last in (11, 15), (17, 200):
        indexes = range(first, last + 1)
        marks = [(index, index * 10**11) for index in indexes]
        fill(catalog, bases=indexes[: len(indexes) // 2], chunks=[(index, index) for index in indexes], marks=marks)
        known, listed = catalog.extent(PERIOD), set()
        fill(catalog, chunks=[(last + 1, last + 1)])
        with monkeypatch.context() as patch:
            patch.setattr(
                catalog.destination,
                "objects",
                lambda *at, seen=listed: seen.update(found := list(objects(*at))) or found,
            )
            checked = catalog.extent(PERIOD, known, trusts_known=True)
        assert replace(checked, bases=known.bases) == catalog.extent(PERIOD) and not checked.is_broken
        counts.append(len(listed))
    assert counts == [4, 4]
    catalog.destination.delete([next(catalog.chunks(PERIOD, 200)).key])
    assert catalog.extent(PERIOD, checked, trusts_known=True).is_broken
