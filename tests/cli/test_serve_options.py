"""The sources of the options of `serve`, its id from the host name, and its log. Also `dict watch`."""

from __future__ import annotations

import json
import signal
import socket
import sys
from pathlib import Path
from typing import Any

import click
import pytest
from child_environment import environment
from polling import eventually
from processes import Process, free_ports, run_command

from raftify_ffi.cli._app import execute
from raftify_ffi.cli._exit import CliError
from raftify_ffi.cli._serve import COMMANDS
from raftify_ffi.cli._serve_options import id_from_hostname

CLI = [sys.executable, "-m", "raftify_ffi.cli"]
PATIENCE = 60.0


@pytest.fixture(autouse=True)
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path / "node.toml"


def parsed(*words: str) -> dict[str, Any]:
    return COMMANDS[0].make_context("serve", list(words)).params


@pytest.mark.parametrize("option", [one for one in COMMANDS[0].params if one.name != "file"], ids=lambda one: one.name)
def test_every_option_has_a_variable_and_a_key(
    option: click.Option, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    key = option.opts[0][2:].replace("-", "_")
    samples = {"sql_setting": "write_timeout=5m", "log_level": "error", "log_format": "json"}
    value = "true" if option.is_flag else samples.get(key, "7")
    expected = parsed(option.opts[0] if option.is_flag else f"{option.opts[0]}={value}")
    assert expected != parsed()
    file.write_text(f'serve.{key} = "{value}"')
    assert parsed("--config", str(file)) == expected
    monkeypatch.setenv(f"RAFTIFY_SERVE_{key.upper()}", value)
    assert parsed() == expected


def test_the_command_line_precedes_the_environment_which_precedes_the_file(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file.write_bytes(
        b'\xef\xbb\xbf[serve]\r\nid = 3\r\nsql = true\r\npeers = { 1 = "a:1", 2 = "b:1" }\r\n'
        b'sql_setting = { max_write_bytes = 1024, versions = ["1", "2"] }\r\n'
    )
    monkeypatch.setenv("RAFTIFY_SERVE_CONFIG", str(file))
    monkeypatch.setenv("RAFTIFY_SERVE_ID", "")
    found = parsed()
    assert (found["node_id"], found["sql"], found["peers"]) == (3, True, ("1=a:1", "2=b:1"))
    assert found["sql_settings"] == {"max_write_bytes": 1024, "versions": ["1", "2"]}
    monkeypatch.setenv("RAFTIFY_SERVE_ID", "2")
    monkeypatch.setenv("RAFTIFY_SERVE_SQL", "false")
    assert (parsed()["node_id"], parsed()["sql"]) == (2, False)
    assert (parsed("--id=1")["node_id"], parsed("--sql")["sql"]) == (1, True)


@pytest.mark.parametrize(
    ("text", "variable", "message"),
    [
        ("serve.id = 1.5", "", "id in the table [serve]"),
        ("serve.id = [1]", "", "serve.id takes one value"),
        ("serve.log-dir = 'x'", "", "serve.log-dir is not an option; use one of id, peers, log_dir"),
        ("serve = 1", "", "serve must be a table"),
        ("", "first", "RAFTIFY_SERVE_ID"),
    ],
)
def test_an_invalid_value_is_reported_with_its_source(
    text: str, variable: str, message: str, file: Path, monkeypatch: pytest.MonkeyPatch, capsys: Any
) -> None:
    file.write_text(text)
    monkeypatch.setenv("RAFTIFY_SERVE_ID", variable)
    assert execute(["serve", "--config", str(file), "--peers=invalid"]) == 2
    assert message in capsys.readouterr().err


@pytest.mark.parametrize(
    ("hostname", "nodes", "expected"),
    [
        ("DB-1.db.svc", {1: "db-0.db:1", 4: "db-1.db:1", 2: "db-10.db:1"}, 4),
        ("bob", {1: "ann:1", 2: "bob:1"}, 2),
        ("db-0", {1: "10.0.0.1:1", 2: "10.0.0.2:1"}, 1),
        ("db-3", {1: "db-0:1", 4: "db-1:1"}, None),
        ("db-0", {1: "db-0:1", 2: "db-0:2"}, None),
        ("laptop", {1: "ann:1"}, None),
    ],
)
def test_id_from_hostname(
    hostname: str, nodes: dict[int, str], expected: int | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: hostname)
    if expected is None:
        with pytest.raises(CliError, match="does not identify one node"):
            id_from_hostname(nodes)
    else:
        assert id_from_hostname(nodes) == expected


def test_a_node_logs_json_and_its_keys_can_be_watched(tmp_path: Path) -> None:
    addr = f"127.0.0.1:{free_ports(1)[0]}"
    variables = {**environment(), "RAFTIFY_SERVE_PEERS": f"1={addr}", "RAFTIFY_SERVE_LOG_FORMAT": "JSON"}
    with Process([*CLI, "serve"], tmp_path, variables) as node:
        record = json.loads(node.wait_for_line("serves at", PATIENCE))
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
            assert (key.wait_for_line("", PATIENCE), prefix.wait_for_line("", PATIENCE)) == ("null", "{}")
            assert execute(["set", addr, "config", "colour", "blue"]) == 0
            assert execute(["set", addr, "config", "db.host", "a\x1b"]) == 0
            assert key.wait_for_line("", PATIENCE) == '"a\\u001b"'
            assert json.loads(prefix.wait_for_line("", PATIENCE)) == {"db.host": "a\x1b"}
            assert (key.wait(PATIENCE), prefix.wait(PATIENCE)) == (0, 0)
        node.interrupt(signal.SIGTERM)
        assert node.wait(PATIENCE) == 0
    with Process([*CLI, "serve", "--log-level=warning"], tmp_path, variables) as quiet:
        eventually("the node is healthy", lambda: execute(["health", addr]) == 0)
        quiet.interrupt(signal.SIGTERM)
        with pytest.raises(AssertionError, match="ended"):
            quiet.wait_for_line('"level": "info"', PATIENCE)
