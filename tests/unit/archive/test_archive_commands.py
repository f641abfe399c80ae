"""The commands that read an archive: `list`, `verify`, `log`, `restore` and `export`."""

import shutil
from pathlib import Path

import pytest

from raftify_ffi._archive.catalog import open_destination
from raftify_ffi._archive.layout import Period, key_of
from raftify_ffi.cli._exit import ExitCode
from support.running.cli_runner import answer, failure, raftify_cli

pytestmark = pytest.mark.xdist_group("archive_commands")

PEERS = ("--peers", "1=127.0.0.1:1")


def run(archive: Path, command: str, *args: object):
    return raftify_cli(archive.parent, "archive", command, archive.name, *map(str, args))


def listed_archive(directory: Path, *periods: tuple[str, int, int]) -> Path:
    """Returns an archive without real data. Each period has a history, and a first and last second, which are also indexes."""
    destination = open_destination(directory / "archive")
    for history, first, last in periods:
        period = Period(first, "a", history, "gap")
        for stem in period.base_stem(first, first * 10**6, "", 1), period.chunk_stem(first + 1, last, last * 10**6, 1):
            destination.put(key_of(stem, [b"x"]), [b"x"], 1)
    return directory / "archive"


@pytest.mark.parametrize(
    ("second", "reason"), [(5, "before the oldest base backup"), (25, "in a gap"), (45, "after the end of the archive")]
)
def test_a_point_that_cannot_be_restored_names_the_periods(tmp_path, second, reason):
    archive = listed_archive(tmp_path, ("aa", 10, 20), ("aa", 30, 40))
    by_time = failure(run(archive, "restore", *PEERS, "--to", f"@{second}"), ExitCode.USAGE)
    assert f"1970-01-01T00:00:{second:02}Z is {reason}" in by_time
    assert "00:00:10Z to 1970-01-01T00:00:20Z (history aa), 1970-01-01T00:00:30Z to" in by_time
    by_index = failure(run(archive, "export", "new.db", "--to-index", second), ExitCode.USAGE)
    assert reason in by_index and "index 10 to 20 (history aa), index 30 to 40 (history aa)" in by_index


def test_a_history_must_be_chosen_only_where_several_overlap(tmp_path):
    archive = listed_archive(tmp_path, ("aa", 10, 20), ("bb", 15, 40))

    def chosen(*options: str) -> str:
        """The objects hold no data, so the error shows which base the command has read."""
        return failure(run(archive, "restore", *PEERS, *options), ExitCode.CORRUPT).partition("v1/a_")[2][:2]

    for options in [(), ("--to", "@17")]:
        assert "choose one with --history" in failure(run(archive, "restore", *PEERS, *options), ExitCode.USAGE)
    assert [chosen("--to", "@12"), chosen("--to", "@30"), chosen("--to", "@17", "--history", "B")] == ["aa", "bb", "bb"]
    assert chosen("--history", "aa") == "aa"
    assert "choose one of aa, bb" in failure(run(archive, "log", "--history", "c"), ExitCode.USAGE)
    listed_archive(tmp_path, ("cc", 50, 60))
    assert chosen() == "cc"
    assert [period["history"] for period in answer(run(archive, "list"))] == ["aa", "bb", "cc"]


def test_a_period_without_a_base_is_named(tmp_path):
    archive = listed_archive(tmp_path, ("aa", 10, 20), ("aa", 30, 40))
    older, newer = sorted(archive.glob("v1/*/*/base"))
    shutil.rmtree(newer)
    warning = f"warning: later writes cannot be restored: {newer.relative_to(archive)} has no base backup"
    assert warning in run(archive, "restore", *PEERS).stderr
    shutil.rmtree(older)
    assert f"{newer.relative_to(archive)} has no" in failure(run(archive, "restore", *PEERS), ExitCode.FAILURE)


def test_a_path_without_an_archive_is_an_error(tmp_path):
    for command_name in ("list", "verify", "log"):
        assert "holds no archive" in failure(run(tmp_path / "nothing", command_name), ExitCode.USAGE)
