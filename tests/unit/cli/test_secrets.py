"""`raftify_cli secret`, and how the other commands take credentials."""

import asyncio
import json
import os
import re
from pathlib import Path

import pytest

from raftify_ffi import kit
from raftify_ffi.cli._app import execute
from raftify_ffi.cli._exit import ExitCode
from support.harness import one_node
from support.infrastructure.secrets import new_secret, save, token_of
from support.running.cli_runner import answer, failure, raftify_cli


def test_each_secret_is_new_and_needs_no_quoting() -> None:
    first, second = new_secret(), new_secret()
    assert first != second and re.fullmatch(r"raftify-secret-[A-Za-z0-9_-]{43,}", first)


def test_each_secret_of_a_rotation_gets_a_token() -> None:
    tokens = token_of(f"{new_secret()},{new_secret()}", "Read-Only").split(",")
    assert len(tokens) == 2 and all(token.startswith("raftify-token-read-only-") for token in tokens)


def test_a_token_needs_the_secret_and_the_role_of_a_client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAFTIFY_ACCESS_TOKEN", token_of(new_secret(), "admin"))
    assert "set RAFTIFY_SECRET" in failure(raftify_cli(tmp_path, "secret", "token", "client"), ExitCode.USAGE)
    assert "'read-only'" in failure(raftify_cli(tmp_path, "secret", "token", "node"), ExitCode.USAGE)


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("secret token {}", "is not one of"),
        ("secret token client {}", "unexpected extra argument"),
        ("{} status", "No such command"),
        ("--token {} status", "set the variable RAFTIFY_ACCESS_TOKEN instead"),
        ("serve --secret={}", "set the variable RAFTIFY_SECRET instead"),
        ("serve --secret-file={}", "give it in RAFTIFY_SECRET"),
        ("serve --peers=1={}:7001", "secret or token"),
        ("--debug status {}", "give it in RAFTIFY_SECRET or RAFTIFY_ACCESS_TOKEN"),
        ("status {}@127.0.0.1:1", "give it in RAFTIFY_SECRET or RAFTIFY_ACCESS_TOKEN"),
        ("status raftify://127.0.0.1:1?token={}", "add token_file=PATH to the URL"),
        ("tls init {} --host=node=127.0.0.1", "secret or token"),
    ],
)
def test_a_credential_on_the_command_line_is_rejected_and_not_repeated(tmp_path: Path, line: str, advice: str) -> None:
    secret = new_secret()
    done = raftify_cli(tmp_path, *line.replace("{}", secret).split())
    assert done.returncode == ExitCode.USAGE and advice in done.stderr
    assert secret[-30:] not in done.stdout + done.stderr and not any(tmp_path.iterdir())


async def test_commands_take_a_token_from_a_variable_or_a_url(tmp_path: Path) -> None:
    secret = new_secret()
    save(tmp_path / "writer", token_of(secret))
    environment = {**os.environ, "RAFTIFY_ACCESS_TOKEN": token_of(secret, "read-only")}

    def check(addr: str) -> None:
        assert "RAFTIFY_ACCESS_TOKEN" in failure(raftify_cli(tmp_path, "health", addr), ExitCode.NO_CONNECTION)
        health = answer(raftify_cli(tmp_path, "health", addr, environment=environment))
        assert health["healthy"] and "warning" not in health["reason"]

        rejected = raftify_cli(tmp_path, "set", addr, "flags", "a", "1", environment=environment)
        assert "has the role read-only" in failure(rejected, ExitCode.REJECTED)
        url = f"raftify://{addr}?token_file=writer"
        assert raftify_cli(tmp_path, "set", url, "flags", "a", "1", environment=environment).returncode == 0

    async with one_node(tmp_path, kit.SharedState(), secret=secret) as raft:
        await asyncio.to_thread(check, raft.addr)


def test_a_secret_and_a_token_can_be_printed_as_json(monkeypatch, capsys):
    assert execute(["secret", "new", "-o", "json"]) == 0
    monkeypatch.setenv("RAFTIFY_SECRET", json.loads(capsys.readouterr().out)["secret"])
    assert execute(["secret", "token", "admin", "-o", "json"]) == 0
    assert json.loads(capsys.readouterr().out)["token"].startswith("raftify-token-admin-")
