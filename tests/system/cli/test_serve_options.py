"""The sources of the options of `serve`, its id from the host name, and its log. Also `dict watch`."""

import json
import signal
from pathlib import Path

import pytest

from raftify_ffi.cli._app import execute
from support.polling import TIMEOUT, eventually
from support.running.child_environment import environment
from support.running.processes import CLI, Process, free_ports, run_command


@pytest.fixture(autouse=True)
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path / "node.toml"


@pytest.mark.deep
def test_a_node_logs_json_and_its_keys_can_be_watched(tmp_path: Path) -> None:
    addr = f"127.0.0.1:{free_ports(1)[0]}"
    variables = {**environment(), "RAFTIFY_SERVE_PEERS": f"1={addr}", "RAFTIFY_SERVE_LOG_FORMAT": "JSON"}
    with Process([*CLI, "serve"], tmp_path, variables) as node:
        record = json.loads(node.wait_for_line("serves at"))
        assert (record["level"], record["logger"], record["node_id"]) == ("info", "raftify.raft", 1)
        assert all(json.loads(line)["time"].endswith("+00:00") for line in node.output)

        second = run_command([*CLI, "serve", "--log-level=error"], tmp_path, variables)
        records = [json.loads(line) for line in second.stderr.splitlines()]
        assert (second.returncode, records[-1]["level"]) == (1, "critical")
        assert "node 1 did not start" in records[-1]["message"]

        watch = [*CLI, "dict", "watch", addr, "config"]
        with (
            Process([*watch, "db.host", "--count=2"], tmp_path, variables) as key,
            Process([*watch, "--prefix=db.", "--count=2"], tmp_path, variables) as prefix,
        ):
            assert (key.wait_for_line(""), prefix.wait_for_line("")) == ("null", "{}")
            assert execute(["set", addr, "config", "colour", "blue"]) == 0
            assert execute(["set", addr, "config", "db.host", "a\x1b"]) == 0
            assert key.wait_for_line("") == '"a\\u001b"'
            assert json.loads(prefix.wait_for_line("")) == {"db.host": "a\x1b"}
            assert (key.wait(TIMEOUT), prefix.wait(TIMEOUT)) == (0, 0)
        node.interrupt(signal.SIGTERM)
        assert node.wait(TIMEOUT) == 0
    with Process([*CLI, "serve", "--log-level=warning"], tmp_path, variables) as quiet:
        eventually("the node is healthy", lambda: execute(["health", addr]) == 0)
        quiet.interrupt(signal.SIGTERM)
        assert '"level": "info"' not in quiet.wait_for_end_of_output()
