"""`raftify_cli rehearse`: the log of a real directory, applied by a program that is to be
deployed."""

import asyncio
import json
import shutil
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from raftify_ffi._bridge.recording import recorded
from support.faults.lossy_link import Counter, behind_a_lossy_way
from support.harness import LoopCluster
from support.running.cli_runner import raftify_cli
from support.running.source_modules import module_of

BANK = """
from raftify_ffi import Refused, Replicated, command

class Accounts(Replicated):
    balance: dict[str, int]

    def __init__(self) -> None:
        self.balance = {}

    @command
    def deposit(self, who: str, amount: int) -> int:
        if amount == 13:
            raise Refused("unlucky")
        self.balance[who] = self.balance.get(who, 0) + amount
        return self.balance[who]
"""
#: The next version of the class, with the old one beside it.
NEXT = f"""{BANK.replace("class Accounts(Replicated)", "class Old(Replicated, name='Accounts')")}

class Accounts(Replicated, version=2, before=Old):
    balance: dict[str, int]
    largest: int

    def __init__(self) -> None:
        self.balance, self.largest = {{}}, 0

    def upgrade(self, old: Old) -> None:
        self.balance, self.largest = old.balance, LARGEST
"""


@pytest_asyncio.fixture
async def bank(tmp_path: Path) -> Path:
    """A directory with `bank.py`, and in `logs` the directory of the node that ran it."""
    kind: Any = module_of(tmp_path / "bank.py", BANK).Accounts
    async with LoopCluster(kind, tmp_path / "logs", 1, snapshot_entries=0, trailing_entries=0) as cluster:
        for number in range(130):
            await cluster.call(kind.deposit, f"user{number % 4}", number) if number != 13 else None
            if number == 29:
                await cluster[1].raft.snapshot()
    return tmp_path


async def rehearsed(bank: Path, program: str, *arguments: str) -> tuple[dict[str, Any], str]:
    """Rehearses this program, which stands in another directory. Returns what the command shows,
    and its complaint."""
    (bank / "new").mkdir()
    (bank / "new" / "bank.py").write_text(program)
    done = await asyncio.to_thread(raftify_cli, bank, "rehearse", "logs", "--store", "new/bank.py:Accounts", *arguments)
    assert done.returncode == (1 if done.stderr else 0), done.stderr
    return json.loads(done.stdout), done.stderr


def files_of(directory: Path) -> dict[Path, tuple[bytes, int]]:
    files = (path for path in directory.rglob("*") if path.is_file())
    return {path: (path.read_bytes(), path.stat().st_mtime_ns) for path in files}


async def test_a_program_that_comes_to_the_same_passes_and_the_directory_is_only_read(bank: Path) -> None:
    before = files_of(bank)
    told, complaint = await rehearsed(bank, f"{BANK}\n# with a comment", "--against", "bank:Accounts")
    assert (told["commands"], told["difference"], complaint) == (100, None, "")
    assert told["snapshot_index"] > 30
    assert before.items() <= files_of(bank).items()
    assert files_of(bank / "logs").keys() == {path for path in before if path.is_relative_to(bank / "logs")}


async def test_the_first_command_that_answers_differently_is_named(bank: Path) -> None:
    program = BANK.replace("return self.balance[who]", "return min(self.balance[who], 1000)")
    told, complaint = await rehearsed(bank, program, "--against", "bank:Accounts")
    # 0 + 4 + … + 88
    assert told["difference"]["command"] == "Accounts.deposit(who='user0', amount=88)"
    assert told["difference"]["text"] == "it returned 1000 in new/bank.py:Accounts, but returned 1012 in bank:Accounts"
    assert f"the command at index {told['difference']['index']}, Accounts.deposit(who='user0'" in complaint


async def test_a_command_that_answers_the_same_and_leaves_another_state_is_named(bank: Path) -> None:
    program = BANK.replace(
        "        return", "        if amount == 77:\n            self.balance['bank'] = 1\n        return"
    )
    told, _ = await rehearsed(bank, program, "--against", "bank:Accounts")
    assert told["difference"]["command"] == "Accounts.deposit(who='user1', amount=77)"
    assert told["difference"]["text"] == (
        "Accounts.balance['bank'] is 1 in new/bank.py:Accounts, but unchanged in bank:Accounts"
    )


async def test_a_clock_is_found_without_the_old_program(bank: Path) -> None:
    program = f"import time\n{BANK.replace('+ amount', '+ amount + (amount == 50) * int(time.time())')}"
    told, complaint = await rehearsed(bank, program)
    assert told["difference"]["command"] == "Accounts.deposit(who='user2', amount=50)"
    assert "in one process" in complaint


async def test_a_class_that_changed_under_its_version_is_told_what_to_write(bank: Path) -> None:
    told, complaint = await rehearsed(bank, BANK.replace("dict[str, int]", "dict[str, float]"))
    assert told["difference"]["index"] == 0
    assert "a node would stop" in complaint and "class Accounts(…, version=2, before=…)" in complaint


@pytest.mark.parametrize(
    ("largest", "said"), [("max(old.balance.values())", ""), ("old.balance['nobody']", "KeyError: 'nobody'")]
)
async def test_a_new_version_is_tried_on_the_state_at_the_end(bank: Path, largest: str, said: str) -> None:
    told, complaint = await rehearsed(bank, NEXT.replace("LARGEST", largest), "--against", "bank:Accounts")
    assert (told["version"], told["newest"], told["difference"]) == (1, 2, None), complaint
    assert said in complaint and bool(said) == bool(complaint), complaint
    assert told["activation_seconds"] is not None and told["activation_peak_memory"] > 1 << 20


@pytest.mark.deep
async def test_a_log_in_which_another_version_came_into_force_is_applied_in_both(tmp_path: Path) -> None:
    program = f"{NEXT.replace('LARGEST', 'max(old.balance.values())')}\n    @command\n    def top(self) -> int:\n        return self.largest\n"
    module: Any = module_of(tmp_path / "bank.py", program)
    async with LoopCluster(module.Old, tmp_path / "logs", 1, snapshot_entries=0, trailing_entries=0) as cluster:
        await cluster.call(module.Old.deposit, "ann", 5)
    async with LoopCluster(module.Accounts, tmp_path / "logs", 1, snapshot_entries=0, trailing_entries=0) as cluster:
        await cluster.call(module.Old.deposit, "ann", 7)
        await cluster[1].raft.set_version(2)
        assert await cluster.call(module.Accounts.top) == 12
    told, complaint = await rehearsed(tmp_path, program)
    assert (told["commands"], told["version"], told["newest"], complaint) == (4, 2, 2, "")
    shutil.rmtree(tmp_path / "new")
    told, complaint = await rehearsed(tmp_path, BANK)
    assert "version 2 of the state machine is active, but this application only supports 1" in complaint


async def test_commands_that_clients_sent_twice_are_applied_once(tmp_path: Path) -> None:
    async with behind_a_lossy_way(tmp_path, snapshot_entries=0, trailing_entries=0) as (client, store, way):
        for snapshot in (False, True):
            if snapshot:
                await client.snapshot()
            for _ in range(3):
                way.lose(1)
                await client.propose(b"add")
            with recorded(tmp_path) as recording:
                again = Counter()
                if snapshot:
                    again.restore(b"".join(recording.state()))
                for command, _ in recording.entries():
                    again.apply(command)
            assert (recording.index > 0, again.sum) == (snapshot, store.sum)


async def test_a_program_that_cannot_be_found_is_named(bank: Path) -> None:
    for store, said in (
        ("bank", "expected module:Class or path/to/file.py:Class"),
        ("nowhere/bank.py:Accounts", "the file nowhere/bank.py does not exist"),
        ("bank:Nobody", "module 'bank' has no attribute 'Nobody'"),
        ("nobody:Accounts", "No module named 'nobody'"),
    ):
        done = await asyncio.to_thread(raftify_cli, bank, "rehearse", "logs", "--store", store)
        assert (done.returncode, done.stdout, said in done.stderr) == (2, "", True), done.stderr


async def test_fields_that_are_not_active_yet_are_not_compared(bank: Path) -> None:
    program = BANK.replace("(Replicated):", "(Replicated, version=2):\n    calls: Annotated[int, Since(2)] = 0")
    program = program.replace("        return", "        self.calls += 1\n        return")
    imports = "from typing import Annotated\nfrom raftify_ffi import Since"
    told, complaint = await rehearsed(bank, imports + program, "--against", "bank:Accounts")
    assert (told["difference"], told["compared_states"], told["newest"], complaint) == (None, True, 2, "")
