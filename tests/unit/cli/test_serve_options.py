"""The sources of the options of `serve`, its id from the host name, and its log. Also `dict watch`."""

import socket
from pathlib import Path
from typing import Any

import click
import pytest

from raftify_ffi import Config, RaftConfig
from raftify_ffi._model.config import table_of
from raftify_ffi.cli import _serve
from raftify_ffi.cli._app import execute
from raftify_ffi.cli._exit import CliError
from raftify_ffi.cli._serve import COMMANDS
from raftify_ffi.cli._serve_options import id_from_hostname
from support.infrastructure.secrets import new_secret
from support.running.processes import free_ports


@pytest.fixture(autouse=True)
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path / "node.toml"


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[Config]:
    """Collects the settings with which `serve` would run its node."""
    configs: list[Config] = []
    monkeypatch.setattr("raftify_ffi.cli._serve.run", lambda _store, config, **_: configs.append(config))
    monkeypatch.setattr(_serve, "unmap_large_buffers", lambda: None)
    monkeypatch.setattr(_serve, "use_small_threads", lambda: None)
    return configs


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
    for saved in (f"{value}\r", f'"{value}"', f"'{value}' \r"):
        monkeypatch.setenv(f"RAFTIFY_SERVE_{key.upper()}", saved)
        assert parsed() == expected
    assert key == "peers" or table_of(key) is not None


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


def test_serve_loads_each_extension_and_does_not_start_without_one(
    capsys: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_serve, "unmap_large_buffers", lambda: None)
    monkeypatch.setattr(_serve, "use_small_threads", lambda: None)
    vec = pytest.importorskip("sqlite_vec").loadable_path()
    options = ["serve", "--peers", f"1=127.0.0.1:{free_ports(1)[0]}", "--extension", vec, "--extension", "missing.so"]
    assert execute(options) == 2
    assert "--extension needs --sql" in capsys.readouterr().err
    with pytest.raises(SystemExit, match=r"did not start: cannot load the SQLite extension /\S+/missing.so: "):
        execute([*options, "--sql"])


@pytest.mark.parametrize(
    ("text", "variable", "message"),
    [
        ("serve.id = 1.5", "", "id in the table [serve]"),
        ("serve.id = [1]", "", "serve.id takes one value"),
        ("serve.log-dir = 'x'", "", "serve.log-dir is not an option; use one of id, peers, listen_addr"),
        ("serve.tls_cert = 'x'", "", "belongs in the table [tls] as cert"),
        ("serve.request_timeout = 1", "", "belongs at the top level"),
        ("sql = true", "", "sql: this setting belongs in the table [serve]"),
        ("Log-Level = 'debug'", "", "belongs in the table [serve] as log_level"),
        ("[initial_peers]\nsql = true", "", "belongs in the table [serve]"),
        ("write_timeout = 5", "", "belongs in the table [serve.sql_setting]"),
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
    "name",
    [
        *("RAFTIFY_SERVE_TLS_CERT", "RAFTIFY_SERVE_TLS", "RAFTIFY_SERVE_KEY_FILE", "RAFTIFY_SERVE_CA"),
        *("RAFTIFY_SSL_CERTFILE", "RAFTIFY_TLS_CERT_FILE", "raftify_tls_key", "\ufeffRAFTIFY_TLS_CA"),
    ],
    ids=ascii,
)
def test_an_unknown_tls_variable_prevents_the_start(
    name: str, started: list[Config], monkeypatch: pytest.MonkeyPatch, capsys: Any
) -> None:
    monkeypatch.setenv(name, "hunter2")
    assert (execute(["serve"]), started) == (2, [])
    error = capsys.readouterr().err
    assert name[1:] in error and "use RAFTIFY_TLS_CA, RAFTIFY_TLS_CERT" in error and "hunter2" not in error


def test_a_node_with_tls_starts_beside_other_tls_variables_unless_they_would_restrict_it(
    started: list[Config], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    for name in ("CERT", "KEY", "CA", "DIR"):
        monkeypatch.setenv(f"RAFTIFY_TLS_{name}", f'"{name}.pem"\r')
    assert execute(["serve"]) == 0
    assert started[0].tls.key == "KEY.pem" and "RAFTIFY_TLS_DIR" in caplog.text
    monkeypatch.setenv("RAFTIFY_TLS_REQUIRE_ROLES", "true")
    assert execute(["serve"]) == 2


def test_other_unknown_variables_are_named_except_those_of_kubernetes(
    started: list[Config], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    for service in ("RAFTIFY", "RAFTIFY_SERVE", "RAFTIFY_TLS"):
        for name in ("SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_TLS", "PORT", "PORT_7001_TCP", "PORT_7001_TCP_ADDR"):
            monkeypatch.setenv(f"{service}_{name}", "tcp://127.0.0.1:7001")
    advice = {
        "RAFTIFY_API_KEY": "",
        "RAFTIFY_LOG_DIR": "did you mean RAFTIFY_SERVE_LOG_DIR?",
        "RAFTIFY_SERVE_CLUSTER_ID": "set cluster_id in the file of --config",
        "RAFTIFY_SERVE_PEER": "did you mean RAFTIFY_SERVE_PEERS?",
        "RAFTIFY_SERVE_PORT": "see raftify_cli serve --help",
    }
    for name in advice:
        monkeypatch.setenv(name, "7001")
    assert execute(["serve"]) == 0
    warnings = [line for line in caplog.messages if "RAFTIFY_TEST_" not in line]
    for (name, text), line in zip(advice.items(), warnings, strict=True):
        assert f"variable {name}; {text}" in line and "7001" not in line


@pytest.mark.parametrize("saved", ["data\r", '"data"', "'data'\r", "data "])
def test_a_directory_with_quotes_or_a_cr_in_its_name_is_used_only_if_it_holds_the_node(
    saved: str, started: list[Config], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("RAFTIFY_SERVE_LOG_DIR", saved)
    Path(saved).mkdir()
    assert execute(["serve", "--sql"]) == 0
    assert Path("data/sql-1").is_dir() and not any(Path(saved).iterdir())
    Path(saved, "node-1").mkdir()
    assert execute(["serve", "--sql"]) == 0
    assert Path(saved, "sql-1").is_dir() and "using the existing" in caplog.text


@pytest.mark.parametrize(("path", "cause"), [("data\r/logs", "carriage return"), ('"data"/logs', "remove the quotes")])
def test_a_path_that_is_built_from_such_a_value_is_rejected(
    path: str, cause: str, started: list[Config], capsys: Any
) -> None:
    assert execute(["serve", "--log-dir", path]) == 2
    assert cause in capsys.readouterr().err


def test_listen_addr_takes_precedence_over_the_file(started: list[Config], file: Path) -> None:
    file.write_text('listen_addr = "127.0.0.1:1"')
    assert execute(["serve", "--config", str(file)]) == 0
    assert execute(["serve", "--config", str(file), "--listen-addr", "127.0.0.1:2"]) == 0
    assert [config.listen_addr for config in started] == ["127.0.0.1:1", "127.0.0.1:2"]


def test_limits_are_compared_with_the_proposal_size_that_a_small_node_uses(
    started: list[Config], file: Path, monkeypatch: pytest.MonkeyPatch, capsys: Any
) -> None:
    file.write_text('max_pending_bytes = "8MiB"')
    monkeypatch.setattr("raftify_ffi._capacity.plan.node_memory", lambda _: 220 << 20)
    assert execute(["serve", "--config", str(file)]) == 0
    assert started[0].max_proposal_size == 4 << 20
    assert execute(["serve", "--config", str(file), "--sql"]) == 2
    assert "is below max_proposal_size (16777216)" in capsys.readouterr().err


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


def test_the_election_timeout_replaces_that_of_the_file(file: Path, started: list[Config]) -> None:
    file.write_text("raft = {election_tick = 30, priority = 2}")
    execute(["serve", "--config", str(file), "--election-timeout", "200ms"])
    assert started[0].raft_config == RaftConfig(election_timeout=0.2, priority=2)


@pytest.mark.parametrize(
    "name", ["RAFTIFY_SECERT", "RAFTIFY_SECRETS", "RAFTIFY_SERVE_SECRET", "raftify_secret", "RAFTIFY_AUTH"]
)
def test_a_secret_in_an_unknown_variable_prevents_the_start(
    name: str, started: list[Config], monkeypatch: pytest.MonkeyPatch, capsys: Any
) -> None:
    monkeypatch.setenv(name, secret := new_secret())
    assert (execute(["serve", "--insecure"]), started) == (2, [])
    error = capsys.readouterr().err
    assert name in error and "rename the variable to RAFTIFY_SECRET" in error and secret not in error


def test_a_node_with_a_secret_starts_beside_other_secrets(
    started: list[Config], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    for name in ("RAFTIFY_SECRET", "RAFTIFY_OLD_SECRET"):
        monkeypatch.setenv(name, new_secret())
    monkeypatch.setenv("RAFTIFY_INSECURE", "1")
    assert execute(["serve"]) == 0
    assert [message.split(";")[0] for message in caplog.messages] == [
        "ignoring the unknown environment variable RAFTIFY_OLD_SECRET"
    ]
    assert started[0].insecure is None, "the engine reads the variable"


def test_the_options_override_the_secret_and_insecure_of_the_file(started: list[Config], file: Path) -> None:
    file.write_text(f'secret = "{new_secret()}"\ninsecure = false\n')
    assert execute(["serve", "--config", str(file), "--secret-file=secret", "--insecure"]) == 0
    assert (started[0].secret, started[0].secret_file, started[0].insecure) == (None, "secret", True)
