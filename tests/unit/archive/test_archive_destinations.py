"""The destinations of an archive, without an S3 server."""

import os
import stat

import pytest

from raftify_ffi import InvalidConfig, StorageError
from raftify_ffi._archive.catalog import open_destination
from raftify_ffi._util.scratch import scratch_directory
from support.archive.destinations import s3_server as s3_server
from support.archive.destinations import s3_url as s3_url

pytestmark = pytest.mark.xdist_group("archive_destinations")


@pytest.fixture(params=["directory", pytest.param("s3", marks=pytest.mark.deep)])
def destination(request, tmp_path):
    return open_destination(request.getfixturevalue("s3_url") if request.param == "s3" else tmp_path / "new/archive")


def test_objects_are_listed_in_order_from_any_key_and_deleted(destination):
    assert (destination.folders(""), list(dict(destination.objects("a")))) == ([], [])
    keys = ["a/1/1/x", "a/1/2/x", "a/1/2/y", "a/2/1/x"]
    for key in [*reversed(keys), "ab/x"]:
        destination.put(key, [b"of ", key.encode()], 3 + len(key))
    assert b"".join(destination.get("a/1/2/y")) == b"of a/1/2/y"
    assert b"".join(destination.get("a/1/2/y", 3)) == b"a/1/2/y"
    assert destination.folders("a") == ["1", "2"]
    for after in ["", "a/0", "a/1/2/", "a/1/2/x", "a/1/3/0", "a/2/1/x"]:
        assert list(dict(destination.objects("a", after))) == [key for key in keys if key > after]

    destination.delete([*keys[:3], "a/never"])
    assert (destination.folders("a"), list(dict(destination.objects("a")))) == (["2"], keys[3:])
    with pytest.raises(FileNotFoundError):
        list(destination.get(keys[0]))


@pytest.mark.parametrize("pieces", [0, 9])
def test_an_object_appears_whole_or_not_at_all(destination, pieces):
    piece = os.urandom(1 << 20)

    def failing():
        yield from [piece] * pieces
        raise OSError("the source is unreadable")

    with pytest.raises(StorageError, match="cannot write a/x"):
        destination.put("a/x", failing(), len(piece) * pieces)
    assert list(dict(destination.objects("a"))) == []
    destination.put("a/x", [piece] * pieces, len(piece) * pieces)
    assert b"".join(destination.get("a/x")) == piece * pieces


def test_a_directory_is_private_and_loses_the_files_of_a_killed_writer(tmp_path):
    destination = open_destination(root := tmp_path / "archive")
    destination.put("a/x", [b"x"], 1)
    modes = {(path.is_dir(), stat.S_IMODE(path.stat().st_mode)) for path in [root, *root.rglob("*")]}
    assert modes == {(True, 0o700), (False, 0o600)}

    for name in ("abandoned", "in use"):
        (root / ".partial" / name).touch()
    os.utime(root / ".partial/abandoned", (0, 0))
    destination.put("a/y", [b"y"], 1)
    assert os.listdir(root / ".partial") == ["in use"]


def test_a_directory_that_disappears_is_not_created_again(tmp_path):
    destination = open_destination(root := tmp_path / "share/archive")
    destination.put("a/x", [b"x"], 1)
    root.rename(tmp_path / "unmounted")
    with pytest.raises(StorageError, match="has disappeared; mount it"):
        destination.put("a/y", [b"y"], 1)
    root.mkdir()
    destination.put("a/y", [b"y"], 1)


@pytest.mark.parametrize(
    "location",
    ["me@host:/srv", "host:", "r2:bucket/shop", r"\\host\share", r"D:\backup", "$A", "$(A)", "a/${B}/c", "%TEMP%"],
)
def test_a_location_that_was_not_meant_to_be_local_is_used_only_if_it_exists(tmp_path, monkeypatch, location):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(InvalidConfig, match="create it first"):
        open_destination(location)
    os.makedirs(location)
    for name in location, "2026-12-29T14:05", "a/b:c", "100%":
        assert open_destination(name).location == str(tmp_path / name)


def test_the_temporary_folder_of_a_killed_process_is_deleted_and_one_in_use_is_not(tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with scratch_directory() as in_use:
        os.mkdir(f"{in_use}/base")
        (tmp_path / "raftify-scratch-killed/base").mkdir(parents=True)
        with scratch_directory() as new:
            assert set(map(str, tmp_path.iterdir())) == {in_use, new}
