"""The optional address, values from files and stdin, and the grouped help."""

import asyncio
import io
import json
import socket
import sys
from pathlib import Path

import click
import pytest

from raftify_ffi import kit
from raftify_ffi.cli import _cluster, _endpoints, _values
from raftify_ffi.cli._app import app, execute
from raftify_ffi.cli._arguments import checked
from raftify_ffi.cli._exit import CliError, ExitCode
from raftify_ffi.testing import RaftClusters, free_ports


@pytest.fixture
def contacted(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Records the addresses that commands try, without opening a connection."""
    tried: list[str] = []

    async def probe(addr: str, timeout: float) -> None:
        tried.append(addr)
        raise CliError(f"{addr}: connection refused", ExitCode.NO_CONNECTION)

    monkeypatch.setattr(_cluster, "probe", probe)
    return tried


@pytest.mark.parametrize(
    ("line", "variable", "expected", "hint"),
    [
        ("--endpoints a:1 get --endpoints b:1 c:1,d:1 config", "e:1", "c:1 d:1", "refused\n"),
        ("--endpoints a:1 get --endpoints b:1 config", "e:1", "b:1", "from --endpoints"),
        ("--endpoints=a:1,[::1]:2 get config user:42", "e:1", "a:1 [::1]:2", "from --endpoints"),
        ("member remove 3 --endpoints a:1", "e:1", "a:1", "from --endpoints"),
        ("member add --timeout 1 4 new:1", "e:1, f:1", "e:1 f:1", "from RAFTIFY_ENDPOINTS"),
        ("member add --learner -- 4 new:1", "e:1", "e:1", "from RAFTIFY_ENDPOINTS"),
        ("get -ro json a:1 config colour", "e:1", "a:1", "refused\n"),
        ("get -rojson config colour", "e:1", "e:1", "from RAFTIFY_ENDPOINTS"),
        ("set config -- --file missing", "e:1", "e:1", "from RAFTIFY_ENDPOINTS"),
        ("status -o json", "e:1", "e:1", "from RAFTIFY_ENDPOINTS"),
        ("status a:1 b:1", "e:1", "a:1 b:1", "refused\n"),
        ("lock jobs/a:1 -- true", "e:1", "e:1", "from RAFTIFY_ENDPOINTS"),
        ("set -- -5 key value", "e:1", "e:1", "from RAFTIFY_ENDPOINTS"),
        ("leader transfer 2", "", "127.0.0.1:7001", "the default address"),
        ("health", "", "127.0.0.1:7001", "the default address"),
    ],
)
def test_the_address_comes_from_the_first_source_that_has_one(
    line: str,
    variable: str,
    expected: str,
    hint: str,
    contacted: list[str],
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setenv("RAFTIFY_ENDPOINTS", variable)
    assert execute(line.split()) == ExitCode.NO_CONNECTION
    assert contacted == expected.split()
    assert hint in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["status", "localhost"], "'localhost': not an address"),
        (["get", "a:70001", "config"], "'a:70001': not an address"),
        (["get", "a:1,b", "config"], "'b': not an address"),
        (["get", "", "config"], "no address was given"),
        (["get", "--endpoints", "", "config"], "no address was given"),
        (["get", "config"], "(the address is from RAFTIFY_ENDPOINTS)"),
        (["delete", "user:42", "name"], "user:42 was taken as the address"),
        (["get", "config", "--endpoints", "a:1"], "options must come before"),
        (["status", "--timeout"], "requires an argument"),
    ],
)
def test_a_mistyped_address_never_falls_back_to_another(
    words: list[str], message: str, contacted: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert execute(words) == ExitCode.USAGE
    assert message in capsys.readouterr().err
    assert contacted == []


def test_a_name_that_does_not_resolve_may_have_been_meant_as_a_name(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async def unknown_host(host: str, port: int) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(asyncio, "open_connection", unknown_host)
    assert execute(["get", "user:42", "name"]) == ExitCode.NO_CONNECTION
    assert "user:42 was taken as the address, so if it is a name, put ADDR before it" in capsys.readouterr().err


def test_a_statement_is_not_taken_for_an_address() -> None:
    for statement in ("SELECT 1,a:1", "SELECT 'http://a:1'", "-", ".tables"):
        assert checked(click.Context(app, **app.context_settings), ["sql", statement]) == [
            "sql",
            _endpoints.OMITTED,
            statement,
        ]


def test_the_address_is_optional_in_every_command_that_takes_one() -> None:
    groups = [app]
    for group in groups:
        for command in group.commands.values():
            if isinstance(command, click.Group):
                groups.append(command)
            arguments = [one for one in command.params if isinstance(one, click.Argument)]
            for place, argument in enumerate(arguments):
                if argument.name in ("addr", "addrs"):
                    assert (place, type(argument)) == (0, _endpoints.Address), command.name


def test_the_help_lists_every_command_once_under_a_task(capsys: pytest.CaptureFixture[str]) -> None:
    assert execute(["--help"]) == ExitCode.OK
    listed = capsys.readouterr().out.partition("Run a cluster:\n")[2].partition("Exit codes:")[0]
    names = [line.split()[0] for line in listed.splitlines() if line.startswith("  ") and line[2:3].isalpha()]
    assert sorted(names) == sorted(app.commands)
    assert "Back up and recover:\n  snapshot" in listed


async def test_values_come_from_arguments_files_and_stdin(
    raft_cluster: RaftClusters, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = await raft_cluster(kit.SharedState, nodes=1)
    addr = cluster.addrs[1]
    monkeypatch.setenv("RAFTIFY_ENDPOINTS", f"127.0.0.1:{free_ports(1)[0]},{addr}")
    monkeypatch.chdir(tmp_path)
    Path("text").write_bytes("é\r\n".encode())
    Path("binary").write_bytes(b"\xff\0")
    for encoding in ("utf-8-sig", "utf-16"):
        Path(encoding).write_text('{"a": [1]}\r\n', encoding)

    async def run(line: str, stdin: bytes = b"unused") -> int:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        return await asyncio.to_thread(execute, line.split())

    for line in (
        "set --file text d text",
        "set d binary --file binary",
        f"set --json {addr} d bom --file utf-8-sig",
        "set --json --file utf-16 d wide",
        "set d user:42 a:1",
        f"set {addr} d dash -",
        f"set {addr} d option --file",
        f"set {addr} user:42 name ann",
    ):
        assert await run(line) == ExitCode.OK, line
    assert await run("set d piped", b"line\n") == ExitCode.OK
    assert await run("set --file - d empty", b"") == ExitCode.OK
    assert await run("queue put --json mail", b"[1]") == ExitCode.OK
    capsys.readouterr()
    assert await run('call --at ["counters"] --file - add visits', b"\xef\xbb\xbf7\r\n") == ExitCode.OK
    assert json.loads(capsys.readouterr().out) == 7

    monkeypatch.setattr(_values, "_MAX_INPUT_MIB", 1)
    for line, stdin, message in (
        ("set d text", b"", "Missing argument 'VALUE'"),
        ("set d text --file", b"x", "options must come before"),
        ("set d text --file=binary", b"x", "options must come before"),
        ("set --file binary d text value", b"", "not both"),
        ("set --file missing d text", b"", "No such file"),
        ("set --file . d text", b"", "Is a directory"),
        ("set --json d text", b"{", "stdin: invalid JSON"),
        ("set d text", bytes(2 << 20), "larger than 1 MiB"),
    ):
        assert await run(line, stdin) == ExitCode.USAGE, line
        assert message in capsys.readouterr().err

    async with kit.on(cluster[1].raft) as shared:
        assert await shared.dict("d").contents() == {
            "text": "é\r\n",
            "binary": b"\xff\0",
            "bom": {"a": [1]},
            "wide": {"a": [1]},
            "user:42": "a:1",
            "dash": "-",
            "option": "--file",
            "piped": "line\n",
            "empty": "",
        }
        assert await shared.dict("user:42").get("name") == "ann"
        async with await shared.queue("mail").take() as job:
            assert job.value == [1]
