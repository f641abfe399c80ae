"""raftify_cli: its output, the stream of that output, and its exit code, where nothing runs, for a
directory, and for a running node."""

import asyncio
import hashlib
import json
import os
import shutil
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

import raftify_ffi
from raftify_ffi import cli
from raftify_ffi.cli._exit import ExitCode
from support.client.cli import DECODER
from support.running.cli_runner import answer, failure, raftify_cli
from support.running.processes import Process, free_ports, run_command

NODE = """
import asyncio, json, sys
from raftify_ffi import Config, Raft

class Store:
    def __init__(self):
        self.data = {}
    def apply(self, command):
        key, value = json.loads(command)
        self.data[key] = value
        return b"stored " + key.encode()
    def snapshot(self):
        return json.dumps(self.data).encode()
    def restore(self, snapshot):
        self.data = json.loads(snapshot)

async def main(addr):
    config = Config(log_dir="./logs", log_engine=(sys.argv + ["lmdb"])[2], shutdown_snapshot_timeout=0)
    async with Raft.build(1, addr, Store(), config, None) as raft:
        await raft.wait_for(leader=True, timeout=60)
        await raft.propose(b'["a", "1"]')
        print("up", flush=True)
        # Ends in order when standard input does.
        await asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)

asyncio.run(main(sys.argv[1]))
"""


# ---- nothing there


def test_the_help_lists_every_exit_code_within_80_columns(tmp_path: Path) -> None:
    lines = run_command(
        [sys.executable, "-m", "raftify_ffi.cli", "--help"], tmp_path, {**os.environ, "COLUMNS": "80"}
    ).stdout.splitlines()
    assert max(map(len, lines)) <= 80
    listed = [line.split(maxsplit=1) for line in lines[lines.index("  Exit codes:") + 2 :]]
    assert listed == [[str(int(code)), code.text] for code in ExitCode]


def test_a_command_ends_with_its_answer_and_not_after_the_interpreters_clean_up(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(
        "import atexit, sys\n"
        "from raftify_ffi.cli import main\n"
        "class Late:\n"
        "    def __del__(self):\n"
        "        print('cleaned up')\n"
        "kept = Late()\n"
        "atexit.register(print, 'registered')\n"
        "main()\n"
    )
    for argument, code in (("--version", ExitCode.OK), ("--nothing", ExitCode.USAGE)):
        done = run_command([sys.executable, "program.py", argument], tmp_path)
        assert done.returncode == code
        assert done.stdout.splitlines()[-1] == "registered"


def test_the_console_scripts_are_installed() -> None:
    for name in ("raftify_cli", "raftify-cli"):
        done = run_command([str(Path(sys.executable).parent / name), "version"], Path.cwd())
        assert (done.returncode, done.stderr) == (0, "")


# ---- a node


@dataclass(frozen=True)
class Node:
    root: Path
    addr: str
    process: Process

    @property
    def directory(self) -> Path:
        return self.root / "logs" / "node-1"

    def cli(self, *args: str) -> subprocess.CompletedProcess[str]:
        return raftify_cli(self.root, *args)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    root = tmp_path_factory.mktemp("node")
    (root / "program.py").write_text(NODE)
    (root / "decoder.py").write_text(textwrap.dedent(DECODER))
    addr = f"127.0.0.1:{free_ports(1)[0]}"
    with Process([sys.executable, "program.py", addr], root) as process:
        process.wait_for_line("up")
        yield Node(root, addr, process)


@pytest.fixture
def stopped(tmp_path: Path, log_engine: str) -> Path:
    """Returns the directory of a node that has ended in order."""
    (tmp_path / "program.py").write_text(NODE)
    addr = f"127.0.0.1:{free_ports(1)[0]}"
    with Process([sys.executable, "program.py", addr, log_engine], tmp_path) as process:
        process.wait_for_line("up")
        process.close_input()
        assert process.wait(30) == 0
    return tmp_path / "logs" / "node-1"


STATUS_KEYS = {
    "node_id", "addr", "role", "term", "leader_id", "last_index", "commit_index", "applied_index", "snapshot_index",
    "voters", "learners", "peers", "error",
}  # fmt: skip


@pytest.mark.parametrize("words", [("debug", "node"), ("describe", "node")])
def test_a_node_says_what_it_is(node: Node, words: tuple[str, ...]) -> None:
    status = answer(node.cli(*words, node.addr))
    assert set(status) >= STATUS_KEYS
    assert (status["node_id"], status["addr"], status["role"], status["leader_id"]) == (1, node.addr, "leader", 1)


def test_the_cluster_is_described_and_judged(node: Node) -> None:
    status = answer(node.cli("status", node.addr))
    assert status["healthy"] is True and [n["node_id"] for n in status["nodes"]] == [1]
    assert answer(node.cli("health", node.addr))["healthy"] is True
    members = answer(node.cli("member", "list", node.addr))["members"]
    assert members == [{"id": 1, "addr": node.addr, "kind": "voter", "leader": True}]
    assert answer(node.cli("leader", "show", node.addr))["leader_addr"] == node.addr


def test_one_dead_address_among_several_is_no_hindrance(node: Node) -> None:
    dead = f"127.0.0.1:{free_ports(1)[0]}"
    assert answer(node.cli("member", "list", f"{dead},{node.addr}"))["leader_id"] == 1
    assert list(answer(node.cli("status", dead, node.addr))["unreachable"]) == [dead]


def test_a_proposal_is_answered_with_what_apply_returned(node: Node) -> None:
    assert answer(node.cli("propose", node.addr, "--data", '["b", "2"]')) == {"result": "stored b"}
    (node.root / "command").write_text('["c", "3"]')
    assert answer(node.cli("propose", node.addr, "--file", "command")) == {"result": "stored c"}


@pytest.mark.prints_traceback("a command raised JSONDecodeError", "a command raised UnicodeDecodeError")
def test_a_command_that_apply_refuses_is_a_rejection(node: Node) -> None:
    said = failure(node.cli("propose", node.addr, "--data", "no json"), ExitCode.REJECTED)
    assert "apply raised" in said and "JSONDecodeError" in said
    said = failure(node.cli("propose", node.addr, "--data", "no UTF-8: \udcff"), ExitCode.REJECTED)
    assert "UnicodeDecodeError" in said


def test_an_impossible_membership_change_is_a_rejection(node: Node) -> None:
    failure(node.cli("member", "promote", node.addr, "99"), ExitCode.REJECTED)


@pytest.mark.deep
def test_a_member_is_added_before_it_runs_moved_and_removed(node: Node) -> None:
    here, there = (f"127.0.0.1:{port}" for port in free_ports(2))

    def members() -> dict[int, str]:
        return {m["id"]: m["addr"] for m in answer(node.cli("member", "list", node.addr))["members"]}

    for _ in range(20):
        said = failure(node.cli("member", "add", node.addr, "9", here, "--timeout", "1"), ExitCode.TIMEOUT)
        if "is still a learner" in said:  # otherwise the disk took longer than that second
            break
    assert "is still a learner" in said and "automatically" in said and said.count("committed") <= 1
    assert members() == {1: node.addr, 9: here}
    # An id that is in use is a mistake when it is typed by hand. It must not turn the other nodes
    # away from the node that has it.
    for taken in ("1", "9"):
        said = failure(node.cli("member", "add", node.addr, taken, there), ExitCode.REJECTED)
        assert f"node {taken} is already a member at" in said and "update its address" in said
    for command, told, left in [
        (("update-address", node.addr, "9", there), f"the address of node 9 is now {there}", {1: node.addr, 9: there}),
        (("remove", node.addr, "9"), "node 9 was removed", {1: node.addr}),
        (("remove", node.addr, "9"), "node 9 is not a member: there is nothing to remove", {1: node.addr}),
    ]:
        done = node.cli("member", *command)
        assert (done.returncode, done.stdout.strip(), members()) == (0, told, left)
    # The same in JSON, of which some is only told here.
    added = {"id": 10, "addr": here, "kind": "learner"}
    assert answer(node.cli("member", "add", node.addr, "10", here, "--learner", "-o", "json")) == added
    moved = {"id": 10, "addr": there}
    assert answer(node.cli("member", "update-address", node.addr, "10", there, "-o", "json")) == moved
    for was_member in (True, False):
        removed = {"id": 10, "removed": was_member}
        assert answer(node.cli("member", "remove", node.addr, "10", "-o", "json")) == removed


def test_without_a_standard_output_the_exit_code_is_the_answer(node: Node) -> None:
    for command in (["health", node.addr], ["version"]):
        run = 'exec "$@" >&-'
        done = run_command(["sh", "-c", run, "sh", sys.executable, "-m", "raftify_ffi.cli", *command], node.root)
        assert (done.returncode, done.stderr) == (0, ""), command


def test_a_large_command_takes_one_line_of_a_table_and_all_of_the_json(node: Node) -> None:
    (node.root / "large").write_text(json.dumps(["large", "v" * 9000]))
    answer(node.cli("propose", node.addr, "--file", "large"))
    table = node.cli("describe", "logs", str(node.directory), "-o", "table").stdout.splitlines()
    found = answer(node.cli("describe", "logs", str(node.directory)))["entries"]
    assert sum("vvv" in line for line in table) == 1
    assert found[-1]["data"] == (node.root / "large").read_text()


def test_a_snapshot_is_taken_on_demand(node: Node) -> None:
    info = answer(node.cli("snapshot", "create", node.addr))
    assert info["index"] > 0 and info["size"] > 0
    assert answer(node.cli("debug", "persisted", str(node.directory)))["snapshot"]["index"] >= info["index"]


def test_the_directory_of_a_running_node_can_be_read(node: Node) -> None:
    found = answer(node.cli("debug", "persisted", str(node.directory)))
    assert set(found) >= {"identity", "hard_state", "snapshot", "membership", "entries"}
    assert set(found["hard_state"]) >= {"term", "vote", "commit"}


@pytest.mark.parametrize("output", ["json", "table"])
def test_a_reader_that_has_enough_is_no_failure(node: Node, output: str) -> None:
    reader, pipe = os.pipe()
    os.close(reader)
    command = [sys.executable, "-m", "raftify_ffi.cli", "debug", "node", node.addr, "-o", output]
    done = subprocess.run(command, cwd=node.root, stdout=pipe, stderr=subprocess.PIPE, check=False)
    os.close(pipe)
    assert (done.returncode, done.stderr) == (0, b"")


def test_tables_are_made_on_demand(node: Node) -> None:
    for command in (
        ("status", node.addr),
        ("health", node.addr),
        ("debug", "node", node.addr),
        ("debug", "persisted", str(node.directory)),
        ("describe", "logs", str(node.directory)),
        ("describe", "metadata", str(node.directory)),
        ("member", "list", node.addr),
        ("leader", "show", node.addr),
    ):
        done = node.cli(*command, "-o", "table")
        assert (done.returncode, done.stderr) == (0, ""), command
        with pytest.raises(json.JSONDecodeError):
            json.loads(done.stdout)


# ---- a directory


def content(directory: Path) -> dict[str, str]:
    return {
        str(path.relative_to(directory)): hashlib.sha256(path.read_bytes()).hexdigest()
        for path in sorted(directory.rglob("*"))
        if path.is_file()
    }


def payloads(found: dict[str, Any]) -> list[Any]:
    return [entry["data"] for entry in found["entries"]]


def test_a_parent_of_several_nodes_leads_to_them(stopped: Path) -> None:
    shutil.copytree(stopped, stopped.parent / "node-7")
    said = failure(raftify_cli(stopped.parent, "debug", "persisted", str(stopped.parent)), ExitCode.FAILURE)
    assert "node-1" in said and "node-7" in said


def test_looking_changes_nothing(stopped: Path) -> None:
    before = content(stopped)
    assert answer(raftify_cli(stopped.parent, "debug", "persisted", str(stopped)))["entries"]
    assert content(stopped) == before


def test_the_parts_together_are_the_whole(stopped: Path) -> None:
    whole = answer(raftify_cli(stopped.parent, "debug", "persisted", str(stopped)))
    logs = answer(raftify_cli(stopped.parent, "describe", "logs", str(stopped)))
    metadata = answer(raftify_cli(stopped.parent, "describe", "metadata", str(stopped)))
    assert {**metadata, **logs} == whole
    assert '["a", "1"]' in payloads(whole)
    raw = answer(raftify_cli(stopped.parent, "debug", "persisted", str(stopped), "--raw"))
    assert b'["a", "1"]'.hex() in payloads(raw)


def test_the_words_of_raftify_pys_command_line_show_the_same(stopped: Path) -> None:
    whole = answer(raftify_cli(stopped.parent, "debug", "persisted", str(stopped)))
    entries = answer(raftify_cli(stopped.parent, "debug", "entries", str(stopped)))
    assert entries == {"entries": whole["entries"], "next_index": whole["next_index"]}
    metadata = answer(raftify_cli(stopped.parent, "describe", "metadata", str(stopped), "--raw"))
    assert {**metadata, **entries} == whole
    shutil.copytree(stopped, stopped.parent / "node-10")
    shutil.copytree(stopped, stopped.parent / "node-9")
    (stopped.parent / "node-2.importing").mkdir()
    found = answer(raftify_cli(stopped.parent, "debug", "persisted-all", "."))
    assert list(found) == ["node-1", "node-9", "node-10"] and found["node-9"] == whole
    table = raftify_cli(stopped.parent, "debug", "persisted-all", ".", "-o", "table").stdout
    assert table.index("node-1\n") < table.index("node-9\n") < table.index("node-10\n")


def test_a_range_of_entries_can_be_chosen(stopped: Path) -> None:
    indexes = [e["index"] for e in answer(raftify_cli(stopped.parent, "describe", "logs", str(stopped)))["entries"]]
    assert indexes == sorted(indexes) and len(indexes) > 1
    second = answer(
        raftify_cli(stopped.parent, "describe", "logs", str(stopped), "--from", str(indexes[1]), "--limit", "1")
    )
    assert [e["index"] for e in second["entries"]] == [indexes[1]]
    assert second["next_index"] == (indexes[2] if len(indexes) > 2 else None)


@pytest.mark.parametrize(
    ("spec", "shown"),
    [
        ("decoder:Pair", {"key": "a", "value": "1"}),
        ("decoder:raises", {"undecodable": "ValueError: not mine", "raw": '["a", "1"]'}),
    ],
)
def test_commands_are_shown_as_the_given_class_sees_them(
    stopped: Path, tmp_path: Path, spec: str, shown: object
) -> None:
    (tmp_path / "decoder.py").write_text(DECODER)
    found = answer(raftify_cli(tmp_path, "debug", "persisted", str(stopped), "--decode", spec))
    assert shown in payloads(found)


def test_commands_are_shown_as_the_program_itself_has_set(stopped: Path, capsys: pytest.CaptureFixture[str]) -> None:
    raftify_ffi.set_log_entry_deserializer(lambda data: f"pair {json.loads(data)}")
    try:
        asyncio.run(cli.cli_main(["program", "debug", "persisted", str(stopped)]))
        assert "pair ['a', '1']" in payloads(json.loads(capsys.readouterr().out))
        asyncio.run(cli.cli_main(["program", "debug", "persisted", str(stopped), "--decode", "json:loads"]))
        assert ["a", "1"] in payloads(json.loads(capsys.readouterr().out))
    finally:
        raftify_ffi.set_log_entry_deserializer(None)


def test_a_decoder_meets_no_entry_but_commands(stopped: Path, tmp_path: Path) -> None:
    (tmp_path / "decoder.py").write_text(DECODER)
    entries = answer(raftify_cli(tmp_path, "describe", "logs", str(stopped), "--decode", "decoder:raises"))["entries"]
    assert {"command", "founding"} <= {entry["kind"] for entry in entries}
    for entry in entries:
        met = isinstance(entry["data"], dict) and "undecodable" in entry["data"]
        assert met == (entry["kind"] == "command"), entry
        assert (entry["proposer"] is None) == (entry["kind"] in ("empty", "membership"))


@pytest.mark.parametrize("damage", ["emptied", "a flipped bit", "cut off", "deleted"])
@pytest.mark.deep
def test_damaged_data_has_an_exit_code_of_its_own(stopped: Path, damage: str) -> None:
    command = b'["a", "1"]'
    for path in stopped.rglob("*"):
        if path.suffix not in (".mdb", ".seg"):
            continue
        content = path.read_bytes()
        if damage == "emptied":
            path.write_bytes(b"\x00" * 8192 + content[8192:])
        elif command in content:
            # A segment log also has older segments, which are undamaged.
            if damage == "a flipped bit":
                path.write_bytes(content.replace(command, b'["a", "3"]'))
            elif damage == "cut off":
                path.write_bytes(content[: content.index(command)])
            else:
                path.unlink()
    for words in (("debug", "persisted"), ("describe", "logs")):
        assert str(stopped) in failure(raftify_cli(stopped.parent, *words, str(stopped)), ExitCode.CORRUPT)
