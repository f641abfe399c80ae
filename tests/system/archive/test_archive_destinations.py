"""A directory and S3 behave alike as the destination of an archive."""

import os
import stat
import traceback

import pytest
from s3_server import S3Server

from raftify_ffi import InvalidConfig, StorageError
from raftify_ffi._archive.catalog import open_destination

pytestmark = pytest.mark.xdist_group("archive_destinations")


@pytest.fixture(scope="module")
def s3_server(tmp_path_factory):
    with S3Server(tmp_path_factory.mktemp("s3")) as server:
        yield server


@pytest.fixture
def s3_url(s3_server, monkeypatch, tmp_path):
    for name, value in s3_server.environment.items():
        monkeypatch.setenv(name, value)
    return f"{s3_server.url}/{tmp_path.name}"


@pytest.fixture(params=["directory", pytest.param("s3", marks=pytest.mark.deep)])
def destination(request, tmp_path):
    return open_destination(request.getfixturevalue("s3_url") if request.param == "s3" else tmp_path / "new/archive")


def test_objects_are_listed_in_order_from_any_key_and_deleted(destination):
    assert (destination.folders(""), list(destination.keys("a"))) == ([], [])
    keys = ["a/1/1/x", "a/1/2/x", "a/1/2/y", "a/2/1/x"]
    for key in [*reversed(keys), "ab/x"]:
        destination.put(key, [b"of ", key.encode()], 3 + len(key))
    assert b"".join(destination.get("a/1/2/y")) == b"of a/1/2/y"
    assert destination.folders("a") == ["1", "2"]
    for after in ["", "a/0", "a/1/2/", "a/1/2/x", "a/1/3/0", "a/2/1/x"]:
        assert list(destination.keys("a", after)) == [key for key in keys if key > after]

    destination.delete([*keys[:3], "a/never"])
    assert (destination.folders("a"), list(destination.keys("a"))) == (["2"], keys[3:])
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
    assert list(destination.keys("a")) == []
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


@pytest.mark.parametrize(
    ("url", "variables", "expected"),
    [
        ("https://me:hunter2@127.0.0.1/b", {}, "cannot be at a https:// URL"),
        ("s3://me:hunter2@backups/shop", {}, "s3://bucket/prefix"),
        ("s3://backups/shop?secret=hunter2", {}, "s3://bucket/prefix"),
        ("s3://backups", {"AWS_ENDPOINT_URL_S3": "http://me:hunter2@127.0.0.1:1"}, "AWS_ENDPOINT_URL_S3 is not valid"),
        ("s3://backups", {"AWS_SESSION_TOKEN": "hunter2\nmore"}, "AWS_SESSION_TOKEN contains"),
    ],
)
def test_invalid_settings_are_rejected_without_showing_them(monkeypatch, url, variables, expected):
    pytest.importorskip("obstore")
    usual = {"AWS_ENDPOINT_URL_S3": "http://127.0.0.1:1", "AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"}
    for name, value in (usual | variables).items():
        monkeypatch.setenv(name, value)
    with pytest.raises(InvalidConfig, match=expected) as raised:
        open_destination(url)
    assert "hunter2" not in str(raised.value)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("variable", "reason"),
    [
        ("AWS_ACCESS_KEY_ID", "InvalidAccessKeyId"),
        ("AWS_SECRET_ACCESS_KEY", "SignatureDoesNotMatch"),
        ("AWS_SESSION_TOKEN", "InvalidTokenId"),
    ],
)
def test_rejected_credentials_are_explained_but_not_shown(s3_url, monkeypatch, variable, reason):
    monkeypatch.setenv(variable, secret := "hunter2")
    with pytest.raises(StorageError, match=reason) as raised:
        open_destination(s3_url).put("a/x", [b"x"], 1)
    shown = "".join(traceback.format_exception(raised.value))
    assert secret not in shown and "the-access-key" not in shown and "http://" not in shown


@pytest.mark.deep
def test_variables_from_a_file_with_crlf_and_quotes_work(s3_url, s3_server, monkeypatch):
    for name, value in s3_server.environment.items():
        if name.startswith("AWS") and value:
            monkeypatch.setenv(name, f'"{value}"\r')
    open_destination(f"{s3_url}/\r").put("a/x", [b"x"], 1)
    assert open_destination(s3_url).folders("") == ["a"]


@pytest.mark.deep
def test_a_missing_bucket_is_not_an_empty_archive(s3_url):
    with pytest.raises(StorageError, match="NoSuchBucket"):
        open_destination("s3://mistyped").folders("")
