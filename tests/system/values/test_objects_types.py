"""Calls are typed to the last argument: what `mypy --strict` says of a program, line by line."""

import os
import re
import subprocess
import sys
from pathlib import Path

import raftify_ffi

#: Lines that have to fail end with what is said of them.
PROGRAM = """
from uuid import UUID

from raftify_ffi import Command, Raft, RaftServiceClient, Refused, Replicated, Table, command, kit, query, run


class Accounts(Replicated):
    balance: dict[str, int]

    def __init__(self) -> None:
        self.balance = {}

    @command
    def withdraw(self, who: str, amount: int = 1, *, timeout: float = 0.0) -> int:
        if self.raft.now > 5 and self.raft.random.random() < 0.5:
            raise Refused("not now", code="late", data={"index": self.raft.index})
        return self.balance[who]

    @command(name="deposit")
    def add(self, who: str, amount: int) -> None:
        left: int = self.withdraw(who, -amount)
        self.withdraw(who, "5")  # ! Argument 2 has incompatible type "str"; expected "int"

    @query
    def total(self) -> int:
        return sum(self.balance.values())

    def plain(self) -> int:
        return 5


class Savings(Accounts):
    @query
    def names(self) -> list[str]:
        return list(self.balance)


class Locks(Replicated):
    @command
    def acquire(self, name: str) -> bool:
        return True


class Bytes:
    def apply(self, command: bytes) -> bytes:
        return command


async def on_a_member(raft: Raft[Accounts], savings: Raft[Savings], other: Raft[Bytes]) -> None:
    left: int = await raft.call(Accounts.withdraw, "ann", 10)
    left = await raft.call(Accounts.withdraw, who="ann", timeout=2.0)
    left = await raft.within(2.0).call(Accounts.withdraw, "ann")
    left = await raft.call(Accounts.total)
    left = await savings.call(Accounts.withdraw, "ann", 10)
    left = await savings.call(Savings.withdraw, "ann", 10)
    names: list[str] = await savings.call(Savings.names)
    left = Accounts().withdraw("ann", 10)
    one: Command[Accounts, [str, int], None] = Accounts.add
    wrong: str = await raft.call(Accounts.total)  # ! Argument 1 to "call" of "Raft" has incompatible type "Query[Accounts, [], int]"; expected "Method[Accounts, [], str]"
    await raft.call(Accounts.withdraw, 5)  # ! Argument 2 to "call" of "Raft" has incompatible type "int"; expected "str"
    await raft.call(Accounts.add, "ann")  # ! Missing positional argument "amount" in call to "call" of "Raft"
    await raft.call(Accounts.withdraw, "ann", amont=5)  # ! Unexpected keyword argument "amont" for "call" of "Raft"
    await raft.call(Accounts.plain)  # ! Argument 1 to "call" of "Raft" has incompatible type "Callable[[Accounts], int]"
    await raft.call(Locks.acquire, "a")  # ! Argument 1 to "call" of "Raft" has incompatible type "Command[Locks, [str], bool]"; expected "Method[Accounts, [str], bool]"
    await raft.call(Savings.names)  # ! Argument 1 to "call" of "Raft" has incompatible type "Query[Savings, [], list[str]]"
    await other.call(Accounts.total)  # ! Argument 1 to "call" of "Raft" has incompatible type "Query[Accounts, [], int]"
    await raft.within(2.0).call(Accounts.withdraw, 5)  # ! Argument 2 to "call" of "Within" has incompatible type "int"; expected "str"


async def on_a_client(client: RaftServiceClient) -> None:
    left: int = await client.call(Accounts.withdraw, "ann", 10)
    taken: bool = await client.within(2.0).call(Locks.acquire, "a")
    await client.call(Accounts.withdraw, 5)  # ! Argument 2 to "call" of "RaftServiceClient" has incompatible type "int"; expected "str"
    wrong: str = await client.call(Accounts.total)  # ! Argument 1 to "call" of "RaftServiceClient" has incompatible type "Query[Accounts, [], int]"


def built() -> Raft[Accounts]:
    Locks(5)  # ! Too many arguments for "Locks"
    wrong: Raft[Locks] = Raft.build(1, "127.0.0.1:60061", Accounts())  # ! Argument 3 to "build" of "Raft" has incompatible type "Accounts"; expected "Locks"
    return Raft.build(1, "127.0.0.1:60061", Accounts())


async def beside(raft: Raft[Accounts]) -> None: ...


def whole_programs() -> None:
    run(Accounts(), nodes={1: "127.0.0.1:7001"}, node_id=1, main=beside)
    run(Locks(), nodes={1: "127.0.0.1:7001"}, node_id=1, main=beside)  # ! Argument "main" to "run"


async def typed_dicts(shared: kit.Shared, blocking: kit.BlockingShared, bare: kit.Dict) -> int:
    ages = shared.dict("ages", int)
    await ages.set("ann", "old")  # ! Argument 2 to "set" of "Dict" has incompatible type "str"; expected "int"
    await ages.get("ann") + 1  # ! Unsupported operand types for + ("None" and "int")
    len(await ages.get("ann", 0))  # ! Argument 1 to "len" has incompatible type "int
    len((await ages.scan())[0].value)  # ! Argument 1 to "len" has incompatible type "int"
    len((await anext(ages.changes())).value)  # ! Argument 1 to "len" has incompatible type "int"
    len((await anext(ages.watch(prefix="a")))["ann"])  # ! Argument 1 to "len" has incompatible type "int"
    len(blocking.dict("ages", int).get("ann", 0))  # ! Argument 1 to "len" has incompatible type "int
    await shared.dict("either", int | str).set("ann", "old")
    await bare.transaction(untyped)
    return len(await bare.get("a")) + len(blocking.dict("any").get("a")) + len(await anext(bare.watch("a")))


async def untyped(keys: kit.Transaction) -> None:
    keys.set("a", await keys.get("a") + 1)


def ranges(names: Table[UUID, str], totals: Table[tuple[str, int], float]) -> int:
    key, name = next(names.scan(reverse=True, after=UUID(int=1)))
    len(key)  # ! Argument 1 to "len" has incompatible type "UUID"
    abs(name)  # ! Argument 1 to "abs" has incompatible type "str"
    len(next(totals.scan_keys(("ann",), ("bob", 2)))[1])  # ! Argument 1 to "len" has incompatible type "int"
    names.scan(after="ann")  # ! Argument "after" to "scan" of "Table" has incompatible type "str"
    totals.scan(after=("ann",))  # ! Argument "after" to "scan" of "Table" has incompatible type "tuple[str]"
    names.count("ann")  # ! Argument 1 to "count" of "Table" has incompatible type "str"
    return totals.count(stop=("bob",))


def changes_what_is_the_librarys(accounts: Accounts) -> None:
    accounts.raft = 5  # ! Property "raft" defined in "Replicated" is read-only
"""


def test_a_type_checker_knows_the_arguments_and_the_result_of_each_call(tmp_path: Path) -> None:
    program = tmp_path / "program.py"
    program.write_text(PROGRAM, encoding="utf-8")
    home = Path(raftify_ffi.__file__).parent.parent
    environment = dict(os.environ)
    if home.name != "site-packages":
        environment["MYPYPATH"] = str(home)
    flags = ["--strict", "--no-error-summary", "--hide-error-context", "--no-pretty", "--config-file="]
    done = subprocess.run(
        [sys.executable, "-m", "mypy", *flags, f"--cache-dir={tmp_path / 'cache'}", str(program)],
        capture_output=True, text=True, cwd=tmp_path, env=environment, check=False,
    )  # fmt: skip
    said: dict[int, str] = {}
    for line in done.stdout.splitlines():
        if (found := re.match(r".*program\.py:(\d+): error: (.*?)  \[", line)) is not None:
            said.setdefault(int(found[1]), found[2])
    wanted = {
        number: line.partition("  # ! ")[2]
        for number, line in enumerate(PROGRAM.splitlines(), start=1)
        if "  # ! " in line
    }
    assert said.keys() == wanted.keys(), done.stdout + done.stderr
    for number, text in wanted.items():
        assert said[number].startswith(text), f"line {number}: {said[number]}"
