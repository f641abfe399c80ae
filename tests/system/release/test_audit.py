"""`make audit` runs the real tools on the real lock files, with local advisory databases."""

import json
import os
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from support.locations import ROOT
from support.running.processes import free_ports, run_command

pytestmark = [pytest.mark.deep, pytest.mark.xdist_group("audit"), pytest.mark.hangs_after(600)]

RUST_ADVISORY = """```toml
[advisory]
id = "RUSTSEC-2020-9999"
package = "{crate}"
date = "2020-01-01"

[versions]
patched = []
```

# An advisory for this test

Every version is affected.
"""


class OsvHandler(BaseHTTPRequestHandler):
    """Reports a vulnerability in the package that the URL's path names."""

    def do_POST(self):
        package = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["package"]
        found = {"vulns": [{"id": "PYSEC-2020-9999", "affected": [{"package": package}]}]}
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(found if self.path == f"/{package['name']}" else {}).encode())


@pytest.fixture
def osv_url():
    with HTTPServer(("127.0.0.1", 0), OsvHandler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


def audit(directory, cargo_option, osv_url):
    command = [
        "make",
        "audit",
        f"CARGO_AUDIT_ARGS=--db {directory}/rustsec {cargo_option}",
        f"PIP_AUDIT_ARGS=--cache-dir {directory}/cache --vulnerability-service osv --osv-url {osv_url}",
    ]
    return run_command(command, ROOT, os.environ | {"no_proxy": "127.0.0.1"}, timeout=600)


@pytest.mark.parametrize(("crate", "package"), [("unused", "unused"), ("tokio", "unused"), ("unused", "msgspec")])
def test_the_audit_fails_for_each_lock_file_with_a_vulnerable_package(tmp_path, osv_url, crate, package):
    advisory = tmp_path / "rustsec" / "crates" / crate / "RUSTSEC-2020-9999.md"
    advisory.parent.mkdir(parents=True)
    advisory.write_text(RUST_ADVISORY.format(crate=crate))

    done = audit(tmp_path, "--no-fetch", f"{osv_url}/{package}")
    assert (done.returncode == 0) == (crate == package == "unused"), done.stderr
    assert ("RUSTSEC-2020-9999" in done.stdout) == ("Cargo.lock did not pass" in done.stderr) == (crate != "unused")
    assert ("PYSEC-2020-9999" in done.stdout) == (".txt did not pass" in done.stderr) == (package != "unused")


@pytest.mark.prints_traceback("urllib3")
@pytest.mark.prints_traceback("requests")
def test_the_audit_fails_if_the_databases_are_unreachable(tmp_path):
    closed = f"https://127.0.0.1:{free_ports(1)[0]}/advisories"
    done = audit(tmp_path, f"--url {closed}", closed)
    assert done.returncode != 0
    assert "couldn't fetch advisory database" in done.stderr
    assert "Cargo.lock did not pass" in done.stderr
    assert "tests/requirements.txt did not pass" in done.stderr
