"""The web page of docs/guides/embedding-recipes.md that follows the state."""

import signal
import urllib.request
from pathlib import Path

import pytest

from support.locations import ROOT
from support.polling import TIMEOUT
from support.running.doc_examples import blocks, three_in, workspace_in
from support.running.processes import run_command


@pytest.mark.deep
def test_a_page_gets_each_change_and_holds_up_no_end(tmp_path: Path) -> None:
    for package in ("fastapi", "uvicorn"):
        pytest.importorskip(package)
    page = {block.directive: block.text for block in blocks(ROOT / "docs" / "guides" / "embedding-recipes.md")}
    workspace = workspace_in(tmp_path)
    (tmp_path / "live.py").write_text(page["save live.py"])
    with three_in(workspace), workspace.start(page["serve live.py"]) as server:
        server.wait_for_line("Uvicorn running")
        url = workspace.adapt("http://127.0.0.1:8001/contents")
        with urllib.request.urlopen(url, timeout=TIMEOUT) as events:
            assert b"node-3" in events.readline()
            put = ["raftify_cli", "call", workspace.adapt("127.0.0.1:7001"), "put", "colour", "red"]
            assert run_command(put, tmp_path, workspace.environment()).returncode == 0
            assert events.readline() == b"\n"
            assert b'"colour": "red"' in events.readline()
            server.interrupt(signal.SIGINT)
            assert server.wait(TIMEOUT) == 0
