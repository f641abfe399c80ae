"""A directory and S3 behave alike as the destination of an archive."""

import traceback

import pytest
from helpers.archive.archive_destinations import s3_server as s3_server
from helpers.archive.archive_destinations import s3_url as s3_url

from raftify_ffi import InvalidConfig, StorageError
from raftify_ffi._archive.catalog import open_destination

pytestmark = pytest.mark.xdist_group("archive_destinations")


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
