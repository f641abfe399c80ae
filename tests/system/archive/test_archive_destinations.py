"""A directory and S3 behave alike as the destination of an archive."""

import asyncio
import http.server
import json
import math
import os
import ssl
import threading
import traceback
from contextlib import suppress
from types import SimpleNamespace

import pytest

from raftify_ffi import InvalidConfig, StorageError
from raftify_ffi._archive.catalog import open_destination
from raftify_ffi._archive.destination import Patient
from support.archive.destinations import s3_server as s3_server
from support.archive.destinations import s3_url as s3_url
from support.infrastructure.certificates import Authority
from support.running.cli_runner import answer, raftify_cli
from support.state_machines.stores import KeyValue

pytestmark = pytest.mark.xdist_group("archive_destinations")


@pytest.mark.parametrize(
    ("url", "variables", "expected"),
    [
        ("https://me:hunter2@127.0.0.1/b", {}, "cannot be at a https:// URL"),
        ("s3://me:hunter2@backups/shop", {}, "s3://bucket/prefix"),
        ("s3://backups/shop?secret=hunter2", {}, "s3://bucket/prefix"),
        ("s3://backups", {"AWS_ENDPOINT_URL_S3": "http://me:hunter2@127.0.0.1:1"}, "AWS_ENDPOINT_URL_S3 is not valid"),
        ("s3://backups", {"AWS_ENDPOINT_URL_S3": "http://127.0.0.1:90000"}, "AWS_ENDPOINT_URL_S3 is not valid"),
        ("s3://backups", {"AWS_ENDPOINT_URL_S3": "http://127.0.0.256"}, "AWS_ENDPOINT_URL_S3 is not valid"),
        ("s3://backups", {"AWS_CA_BUNDLE": "missing.pem"}, "AWS_CA_BUNDLE: cannot read"),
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


@pytest.mark.deep
async def test_a_locked_bucket_needs_no_right_to_delete(raft_cluster, s3_server, s3_url, monkeypatch, tmp_path):
    allowed = {
        "Effect": "Allow",
        "Action": ["s3:ListBucket", "s3:GetObject", "s3:PutObject"],
        "Resource": ["arn:aws:s3:::locked*"],
    }
    (tmp_path / "policy").write_text(json.dumps({"Version": "2012-10-17", "Statement": [allowed]}))
    for command in (
        "mb --with-lock local/locked",
        "retention set --default compliance 1d local/locked",
        "admin user add local archiver the-secret-key",
        f"admin policy create local append {tmp_path}/policy",
        "admin policy attach local append --user archiver",
    ):
        s3_server.administer(*command.split())
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "archiver")
    cluster = await raft_cluster(KeyValue, nodes=1)
    for _ in range(2):
        for number in range(9):  # the base needs a multipart upload
            await cluster.propose(f"{number}={os.urandom(500_000).hex()}".encode())
        done = await asyncio.to_thread(
            raftify_cli, tmp_path, "archive", "run", cluster.addrs[1], "s3://locked", "--once"
        )
        assert done.returncode == 0 and "failed" not in done.stderr, done.stderr
    assert answer(raftify_cli(tmp_path, "archive", "verify", "s3://locked"))["whole"]
    destination = open_destination("s3://locked")
    with pytest.raises(StorageError, match="cannot delete"):
        destination.delete(dict(destination.objects("v1")))


class StrictBucket(http.server.BaseHTTPRequestHandler):
    """One object, with faults that MinIO cannot make. It needs a checksum, and can be written only once."""

    def log_message(self, *_):
        pass

    def reply(self, status, data=b"", headers=(), cut=None):
        self.send_response(status)
        for name, value in [("Content-Length", len(data)), *headers]:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(data[:cut])

    def do_PUT(self):
        data = self.rfile.read(int(self.headers["Content-Length"]))
        if "x-amz-checksum-sha256" not in self.headers:
            self.reply(400)
        elif self.server.data:
            self.reply(403, b"<Code>AccessDenied</Code><Message>hunter2 may write only once</Message>")
        else:
            self.server.data = data
            self.reply(200, headers=[("ETag", '"1"')])

    def do_HEAD(self):
        self.reply(200 if self.server.data and self.path.endswith("/x") else 404)

    def do_GET(self):
        data, self.server.reads = self.server.data, self.server.reads + 1
        if "list-type" in self.path:
            self.reply(200, b"<ListBucketResult></ListBucketResult>")
        elif "Range" not in self.headers:
            self.reply(200, data, cut=len(data) // 2)
        elif self.server.reads < 15:  # more than obstore retries
            self.reply(503)
        else:
            first = int(self.headers["Range"].removeprefix("bytes=").partition("-")[0])
            self.reply(206, data[first:], [("Content-Range", f"bytes {first}-{len(data) - 1}/{len(data)}")])


def test_a_write_once_bucket_with_a_private_ca_and_outages(tmp_path, monkeypatch):
    pytest.importorskip("obstore")
    tls, context = Authority(tmp_path).issue("bucket"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tls.cert, tls.key)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), StrictBucket) as server:
        server.socket, server.data, server.reads = context.wrap_socket(server.socket, server_side=True), b"", 0
        threading.Thread(target=server.serve_forever).start()
        for name, value in {
            "AWS_ENDPOINT_URL_S3": f"https://127.0.0.1:{server.server_port}",
            "AWS_ACCESS_KEY_ID": "hunter2",
            "AWS_SECRET_ACCESS_KEY": "secret",
            "AWS_CA_BUNDLE": str(tls.ca),
            "NO_PROXY": "127.0.0.1",
        }.items():
            monkeypatch.setenv(name, value)
        try:
            destination, data, reports = open_destination("s3://bucket"), os.urandom(3 << 20), []
            assert destination.folders("") == []
            for _ in range(2):
                destination.put("x", [data], len(data))
            with pytest.raises(StorageError, match=r"AccessDenied \(\.\.\. may write only once\)"):
                destination.put("y", [], 0)
            assert b"".join(Patient(destination, reports.append).get("x")) == data and len(reports) == 1
        finally:
            server.shutdown()


def test_large_uploads_get_a_long_timeout_only_while_the_link_is_slow(monkeypatch):
    pytest.importorskip("obstore")
    from raftify_ffi._archive import s3

    settings = {"AWS_ENDPOINT_URL_S3": "http://127.0.0.1:1", "AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"}
    for name, value in settings.items():
        monkeypatch.setenv(name, value)
    destination = open_destination("s3://backups")
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(s3, "time", clock)

    def minutes_spent(needed_minutes, is_reachable=True):
        """Uploads over a simulated link, because the timeouts are too long to wait for."""

        def upload(store, *_):
            (timeout,) = (timeout for timeout, one in destination._stores.items() if one is store)
            clock.now = min(timeout, needed_minutes * 60)
            if clock.now == timeout:
                raise TimeoutError

        clock.now = 0.0
        monkeypatch.setattr(s3, "_upload", upload)
        monkeypatch.setattr(destination, "_is_reachable", lambda: is_reachable)
        with suppress(StorageError):
            destination.put("a/x", [], 8 << 20)
        return clock.now / 60

    assert [minutes_spent(math.inf, is_reachable=False) for _ in range(2)] == [2, 2]
    assert [minutes_spent(14) for _ in range(4)] == [2, 8, 14, 14]
    assert [minutes_spent(0.25), minutes_spent(math.inf)] == [0.25, 2]
