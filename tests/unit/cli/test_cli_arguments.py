"""Command lines in which an option or `-` could be taken for data."""

import asyncio
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from raftify_ffi import kit
from raftify_ffi.cli import _render
from raftify_ffi.cli._app import app, execute
from raftify_ffi.cli._arguments import checked
from raftify_ffi.cli._exit import ExitCode, InvalidUsage
from raftify_ffi.testing import RaftClusters, free_ports


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (tmp_path / "cwd").mkdir()
    monkeypatch.chdir(tmp_path / "cwd")
    return tmp_path / "cwd"


def commands(group: click.Group = app) -> Iterator[tuple[list[str], click.Command]]:
    for name, command in group.commands.items():
        if isinstance(command, click.Group):
            yield from (([name, *names], inner) for names, inner in commands(command))
        else:
            yield [name], command


def test_no_command_takes_the_help_option_for_an_argument_or_a_value(capsys: pytest.CaptureFixture[str]) -> None:
    addr = f"127.0.0.1:{free_ports(1)[0]}"
    for names, command in commands():
        count = sum(isinstance(one, click.Argument) for one in command.params)
        lines = [[addr] * given for given in range(count)]
        lines += [[one.opts[0]] for one in command.params if isinstance(one, click.Option) and not one.is_flag]
        for words in lines:
            for option in ("-h", "--help"):
                assert execute([*names, *words, option]) in (ExitCode.OK, ExitCode.USAGE)
                assert f"Usage: raftify_cli {' '.join(names)} " in "".join(capsys.readouterr()), (names, words)
    assert os.listdir() == []


def test_a_group_without_a_command_shows_its_help(capsys: pytest.CaptureFixture[str]) -> None:
    for words in ([], ["queue"]):
        assert execute(words) == ExitCode.USAGE
        out, err = capsys.readouterr()
        assert (out, err.startswith(" ".join(["Usage: raftify_cli", *words, "[OPTIONS]"]))) == ("", True)


@pytest.mark.parametrize(
    ("line", "parsed"),
    [
        ("lock a:1 report ls --help --ttl", None),
        ("queue work a:1 mail -- ls -h", None),
        ("call a:1 put -- -5", None),
        ("call -- a:1 put --help", None),
        ("propose a:1 --data=--help", None),
        ("call a:1 put key -- --help --", "call a:1 put key --help --"),
    ],
)
def test_a_program_and_an_explicit_value_keep_their_words(line: str, parsed: str | None) -> None:
    context = click.Context(app, **app.context_settings)
    assert checked(context, line.split()) == (parsed or line).split()


async def test_only_what_is_meant_as_a_value_is_stored(
    raft_cluster: RaftClusters, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = await raft_cluster(kit.SharedState, nodes=1)

    async def run(line: str) -> int:
        return await asyncio.to_thread(execute, line.replace("ADDR", cluster.addrs[1]).split())

    for words in ("size --help", "size -h", "size --json", "--json 5", "--ttl 5", "size --ttl=5"):
        assert await run(f"set ADDR theme {words}") == ExitCode.USAGE
        assert "put -- before it" in capsys.readouterr().err
    for words in ("a -5", "b --", "c -", "d --other", "e -- --help", "f -- -5"):
        assert await run(f"set ADDR theme {words}") == ExitCode.OK
    assert await run("set -- ADDR theme g --json") == ExitCode.OK
    async with kit.on(cluster[1].raft) as shared:
        stored = await shared.dict("theme").contents()
    assert stored == {"a": "-5", "b": "--", "c": "-", "d": "--other", "e": "--help", "f": "-5", "g": "--json"}


@pytest.mark.parametrize(
    "line",
    [
        "serve --log-dir -",
        "tls init - --host a=localhost",
        "import . - --id 1 --addr a:1",
        "snapshot restore backup --peers 1=a:1 --into -",
        "recover . --peers 1=a:1 --into -",
    ],
)
def test_a_dash_does_not_become_a_directory(line: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert execute(line.split()) == ExitCode.USAGE
    assert "not stdin or stdout" in capsys.readouterr().err
    assert os.listdir() == []


def test_a_closed_stdin_confirms_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdin", None)
    with pytest.raises(InvalidUsage, match="nothing was done; add --yes"):
        _render.confirm("Replace the state?", "add --yes")
