"""The output and exit codes of `raftify_cli` where no node runs, and for a data directory."""

import asyncio
import json
import re
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import pytest
from rich.console import Console

import raftify_ffi
from raftify_ffi import cli
from raftify_ffi.cli import _decode, _render, _watch
from raftify_ffi.cli._app import app
from raftify_ffi.cli._cluster import parse_addr, split_addrs
from raftify_ffi.cli._exit import CliError, ExitCode, code_of
from raftify_ffi.cli._node_status import NodeStatus
from raftify_ffi.cli._status import View, heard_since, status_table
from support.client.cli import DECODER
from support.plugins.deadlines import growing_timeouts
from support.running.cli_runner import failure, raftify_cli, status_of, unreachable
from support.running.processes import free_ports

# ---- nothing there


@pytest.mark.parametrize("command", [("debug", "persisted"), ("describe", "logs"), ("describe", "metadata")])
def test_a_wrong_path_is_named(tmp_path: Path, command: tuple[str, ...]) -> None:
    said = failure(raftify_cli(tmp_path, *command, "nowhere"), ExitCode.USAGE)
    assert "nowhere" in said and "no such directory" in said


def test_rehearse_says_how_to_get_the_data_of_an_address(tmp_path: Path) -> None:
    said = failure(raftify_cli(tmp_path, "rehearse", "127.0.0.1:7001", "--store", "desk:Desk"), ExitCode.USAGE)
    assert "127.0.0.1:7001: no such directory or file" in said and "snapshot save" in said


def test_a_file_in_place_of_a_directory_is_named(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("x")
    assert "this is a file" in failure(raftify_cli(tmp_path, "debug", "persisted", "file"), ExitCode.USAGE)


def test_an_empty_directory_is_called_empty(tmp_path: Path) -> None:
    (tmp_path / "dir").mkdir()
    assert "empty" in failure(raftify_cli(tmp_path, "debug", "persisted", "dir"), ExitCode.FAILURE)
    assert list((tmp_path / "dir").iterdir()) == []


def test_a_directory_of_something_else_is_refused_and_left_alone(tmp_path: Path) -> None:
    (tmp_path / "dir").mkdir()
    (tmp_path / "dir" / "holiday.jpg").write_bytes(b"\xff\xd8")
    said = failure(raftify_cli(tmp_path, "debug", "persisted", "dir"), ExitCode.FAILURE)
    assert "dir" in said
    assert [path.name for path in (tmp_path / "dir").iterdir()] == ["holiday.jpg"]


@pytest.mark.parametrize(
    "command",
    [
        ("debug", "node", "{addr}"),
        ("describe", "node", "{addr}"),
        ("status", "{addr}"),
        ("health", "{addr}"),
        ("member", "list", "{addr}"),
        ("member", "add", "{addr}", "4", "127.0.0.1:60064"),
        ("member", "promote", "{addr}", "4"),
        ("member", "remove", "{addr}", "4"),
        ("leader", "show", "{addr}"),
        ("leader", "transfer", "{addr}"),
        ("propose", "{addr}", "--data", "x"),
        ("snapshot", "create", "{addr}"),
    ],
    ids=" ".join,
)
def test_a_dead_address_is_said_at_once(tmp_path: Path, command: tuple[str, ...]) -> None:
    addr = f"127.0.0.1:{free_ports(1)[0]}"
    done = raftify_cli(tmp_path, *(part.format(addr=addr) for part in command))
    said = failure(done, ExitCode.NO_CONNECTION)
    assert addr in said and "refused" in said


@pytest.mark.parametrize(
    ("command", "part"),
    [
        (("member", "remove"), "Missing argument"),
        (("staus", "a:1"), "No such command"),
        (("debug", "node", "no-port"), "not an address"),
        (("debug", "node", "host:0"), "not an address"),
        (("debug", "node", "host:99999"), "not an address"),
        (("status", ","), "no address"),
        (("member", "add", "a:1", "0", "b:2"), "NODE_ID"),
        (("member", "add", "a:1", "4", "b"), "not an address"),
        (("member", "add", "a:1", "b:2", "4"), "'b:2' is not a valid node id (see"),
        (("member", "rm", "a:1", "4"), "No such command 'rm'; available commands: list, add"),
        (("propose", "a:1"), "--data or --file"),
        (("propose", "a:1", "--data", "x", "--file", "y"), "--data or --file"),
        (("propose", "a:1", "--file", "nowhere"), "nowhere"),
        (("debug", "node", "a:1", "--timeout", "0"), "--timeout"),
        (("debug", "node", "a:1", "--timeout", "nan"), "--timeout"),
        (("debug", "node", "a:1,b:2"), "several"),
        (("debug", "node", "a:²"), "not an address"),
        (("import", ".", "new", "--id", "1", "--peers", "²=a:1"), "expected id=host:port"),
        (("debug", "node", "a:1", "-o", "xml"), "xml"),
        (("debug", "persisted", ".", "--limit", "0"), "--limit"),
        (("status", "http://a:1"), "not an address"),
        (("leader", "transfer", "a:1", str(2**64)), "NODE_ID"),
    ],
)
def test_a_wrong_command_line_is_explained(tmp_path: Path, command: tuple[str, ...], part: str) -> None:
    assert part in failure(raftify_cli(tmp_path, *command), ExitCode.USAGE)


def test_help_and_version_succeed(tmp_path: Path) -> None:
    for command in (["--help"], ["debug", "persisted", "--help"], ["member", "--help"], ["version"], ["--version"]):
        done = raftify_cli(tmp_path, *command)
        assert (done.returncode, done.stderr) == (0, "")
    assert json.loads(raftify_cli(tmp_path, "version", "-o", "json").stdout)["version"]


def _commands(group: click.Group, names: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], click.Command]]:
    for name, command in group.commands.items():
        if isinstance(command, click.Group):
            yield from _commands(command, (*names, name))
        else:
            yield (*names, name), command


def test_every_command_that_says_something_takes_the_option_for_json() -> None:
    silent = {"serve", "archive run", "lock", "elect", "demo", "queue work", "channel publish"}
    missing = set()
    for names, command in _commands(app):
        options = [option for option in command.params if "-o" in option.opts and "--output" in option.opts]
        if not (options and isinstance(options[0].type, click.Choice) and "json" in options[0].type.choices):
            missing.add(" ".join(names))
    assert missing == silent


def test_cli_main_runs_in_a_program_of_ones_own(capsys: pytest.CaptureFixture[str]) -> None:
    assert raftify_ffi.cli_main is cli.cli_main
    assert asyncio.run(cli.cli_main(["program", "version"])) == 0
    with pytest.raises(SystemExit) as exit_:
        asyncio.run(cli.cli_main(["program", "debug", "persisted", "/nowhere/at/all"]))
    assert exit_.value.code == ExitCode.USAGE
    assert "/nowhere/at/all" in capsys.readouterr().err


# ---- its parts


@pytest.mark.parametrize(
    ("name", "code"),
    [
        ("NoLeader", ExitCode.UNHEALTHY),
        ("RaftTimeout", ExitCode.TIMEOUT),
        ("LeadershipLost", ExitCode.TIMEOUT),
        ("ConnectionFailed", ExitCode.NO_CONNECTION),
        ("TlsError", ExitCode.NO_CONNECTION),
        ("ClusterMismatch", ExitCode.NO_CONNECTION),
        ("CorruptData", ExitCode.CORRUPT),
        ("WrongDirectory", ExitCode.FAILURE),
        ("DiskFull", ExitCode.FAILURE),
        ("NotLeader", ExitCode.REJECTED),
        ("Overloaded", ExitCode.REJECTED),
        ("ApplyError", ExitCode.REJECTED),
        ("Removed", ExitCode.REJECTED),
        ("InvalidConfig", ExitCode.USAGE),
        ("InternalError", ExitCode.FAILURE),
    ],
)
def test_every_error_has_its_exit_code(name: str, code: ExitCode) -> None:
    assert code_of(getattr(raftify_ffi, name)("x")) is code


def test_addresses_are_split_and_checked() -> None:
    assert split_addrs(["a:1,b:2", "b:2", " c:3 "]) == ["a:1", "b:2", "c:3"]
    assert parse_addr("[::1]:60061") == ("::1", 60061)


@pytest.mark.parametrize(
    ("data", "shown"),
    [(b"text", "text"), (b"", ""), (b"\xff\x00", {"base64": "/wA="}), (b"bell\x07", {"base64": "YmVsbAc="})],
)
def test_payloads_are_shown_without_loss(data: bytes, shown: object) -> None:
    assert _decode.plain(data) == shown


def test_one_text_without_a_form_hides_no_other(capsys: pytest.CaptureFixture[str]) -> None:
    odd = {"key": "\ud800x", "value": "schön"}
    _render.print_json([odd])
    shown = capsys.readouterr().out
    assert "schön" in shown and json.loads(shown) == [odd]
    _render.console().print(_render.table("t", ("a", "b"), [(odd["key"], odd)]))
    assert "\\ud800x" in capsys.readouterr().out


def test_the_addresses_of_all_members_are_shown(capsys: pytest.CaptureFixture[str]) -> None:
    members = {str(number): f"node-{number}.somewhere.example:60061" for number in range(1, 8)}
    _render.console().print(_render.fields("membership", {"members": members}))
    shown = "".join(line.strip("│ \n") for line in capsys.readouterr().out.splitlines())
    assert all(addr in shown for addr in members.values())


ALONE = {"2": {"addr": "n:2", "connected": False}, "3": {"addr": "n:3", "connected": False}}
SILENT = {
    "2": {"addr": "n:2", "connected": True, "last_seen": 0.1},
    "3": {"addr": "n:3", "connected": True, "last_seen": 9.0},
}


@pytest.mark.parametrize(
    ("answers", "healthy", "part"),
    [
        ([status_of(1), status_of(2), status_of(3)], True, "tolerates 1 failure"),
        ([status_of(1), status_of(2), unreachable("n:3")], False, "still serves requests; n:3: connection refused"),
        ([status_of(1, store_alarm="blocked"), status_of(2), status_of(3)], False, "still serves reads; blocked"),
        ([status_of(1, peers=ALONE), unreachable("n:2"), unreachable("n:3")], False, "no majority"),
        ([status_of(1, role="candidate", leader_id=None), status_of(2, leader_id=None)], False, "calls wait or fail"),
        (
            [status_of(1, role="candidate", leader_id=None), unreachable("n:2"), unreachable("n:3")],
            False,
            "1/3 voters answer; n:2: connection refused",
        ),
        ([status_of(1), status_of(2), status_of(3, role="stopped", error="disk full")], False, "disk full"),
        # Node 3 is paused (SIGSTOP), so its connections stay.
        ([status_of(1, peers=SILENT), status_of(2), unreachable("n:3")], False, "2/3 voters up"),
        ([status_of(1, voters=[1], peers={})], True, "1/1 voters up, tolerates 0"),
        ([unreachable("n:1")], False, "no node answers"),
    ],
)
def test_the_health_of_a_cluster_is_judged(answers: list[Any], healthy: bool, part: str) -> None:
    judged, why = View({f"n:{i}": answer for i, answer in enumerate(answers, 1)}).judge()
    assert (judged, part in why) == (healthy, True), why


INDEXES = ("last_index", "commit_index", "applied_index")


def test_the_status_of_a_cluster_stays_readable_at_80_columns(capsys: pytest.CaptureFixture[str]) -> None:
    addrs = {1: "127.0.0.1:60061", 2: "127.0.0.1:60062", 3: "127.0.0.1:60063"}
    peers = {str(i): {"addr": addr, "connected": True} for i, addr in addrs.items()}
    answers: dict[str, NodeStatus | CliError] = {
        addrs[1]: status_of(1, addr=addrs[1], peers=peers, **dict.fromkeys(INDEXES, 10**7)),
        addrs[2]: status_of(2, addr=addrs[2], peers=peers, role="stopped", error="the disk is full; make room"),
        addrs[3]: unreachable(addrs[3]),
    }
    view = View(answers)
    Console(width=80, color_system=None).print(status_table(view))
    told = capsys.readouterr().out
    assert "unreachable" in told and all(addr in told for addr in addrs.values()), told
    assert re.search(r"3 +127.0.0.1:60063", told), "the id that `member remove` needs"
    assert view.reasons() == ["node 2: the disk is full; make room", f"{addrs[3]}: connection refused"]
    assert re.search(r"commit +applied +lag +release", told)


def test_what_listens_and_says_nothing_is_told_from_a_dead_address(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        addr = f"127.0.0.1:{silent.getsockname()[1]}"
        for timeout in growing_timeouts(0.5):
            done = raftify_cli(tmp_path, "status", addr, "--timeout", str(timeout))
            if "the connection was accepted" in done.stderr:
                break
    reason = failure(done, ExitCode.NO_CONNECTION)
    assert reason.startswith(f"raftify_cli: {addr}: the connection was accepted, but no node answered")


@pytest.mark.parametrize("watched", [False, True])
def test_numbers_stay_whole_after_a_restore_where_columns_may_go(
    capsys: pytest.CaptureFixture[str], watched: bool
) -> None:
    restored = dict.fromkeys((*INDEXES, "snapshot_index"), 125 * 10**13 + 15591)
    addr = "node-1.example:7001"
    view = View({addr: status_of(1, addr=addr, term=10**12 + 5, **restored), "n:2": unreachable("n:2")})
    shown = _watch.frame(view, _watch.History(), "12:00:00") if watched else status_table(view)
    for width in (80, 200):
        Console(width=width, color_system=None).print(shown)
        told = capsys.readouterr().out
        assert re.search(rf"1 +{addr} +leader \* .*1250000000015591 +.*0 *", told), told
        assert ("commit " in told, "snapshot" in told) == (width == 200 and not watched, width == 200 and watched)


def test_members_that_keep_up_show_no_lag_because_the_leader_was_asked_again() -> None:
    first, again = status_of(1), status_of(1, peers=SILENT, **dict.fromkeys(INDEXES, 5000))
    assert heard_since(first, again) == status_of(1, peers=SILENT)
    follower = status_of(1, role="follower", leader_id=2, term=3)
    assert heard_since(first, follower) == follower


# ---- a directory


def test_entries_are_asked_of_a_directory(tmp_path: Path) -> None:
    said = failure(raftify_cli(tmp_path, "debug", "entries", "127.0.0.1:60061"), ExitCode.USAGE)
    assert "pass its directory" in said
    assert "contains no node directories" in failure(
        raftify_cli(tmp_path, "debug", "persisted-all", "."), ExitCode.USAGE
    )


@pytest.mark.parametrize(
    "spec", ["decoder", "decoder:", ":Pair", "decoder:Nothing", "decoder:not_callable", "nowhere:Pair"]
)
def test_a_decoder_that_cannot_be_used_is_named(tmp_path: Path, spec: str) -> None:
    (tmp_path / "decoder.py").write_text(DECODER)
    assert spec in failure(raftify_cli(tmp_path, "debug", "persisted", ".", "--decode", spec), ExitCode.USAGE)
