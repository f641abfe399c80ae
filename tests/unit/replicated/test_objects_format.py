"""The format of calls, answers and states, as docs/internals/objects-format.md describes it to programs in other languages."""

from __future__ import annotations

import asyncio
import datetime
import decimal
import json
import os
import re
import sys
from pathlib import Path
from types import ModuleType
from typing import Any

import msgspec
import pytest
from cluster import nodes_in_one_loop, one_node
from doc_examples import blocks
from locations import ROOT
from modules import module_of
from processes import free_ports, run_command

from raftify_ffi import Applied, FormatTooNew, RaftServiceClient, Refused, Replicated, cli_main, command
from raftify_ffi._apply.faults import is_of_this_node
from raftify_ffi._ffi.log_inspection import inspect
from raftify_ffi._replicated.machine import Machine
from raftify_ffi._replicated.replicated import interface_of
from raftify_ffi._replicated.snapshot.rows import whole

PAGE = ROOT / "docs" / "internals" / "objects-format.md"
GUIDE = ROOT / "docs" / "guides" / "objects.md"


@pytest.fixture
def accounts(tmp_path: Path) -> ModuleType:
    """The first program of the guide to classes."""
    (program,) = [block.text for block in blocks(GUIDE) if block.directive == "save accounts.py"]
    return module_of(tmp_path / "accounts.py", program)


def test_the_program_of_the_guide_runs_as_it_is_shown(tmp_path: Path, accounts: ModuleType) -> None:
    program = tmp_path / "accounts.py"
    program.write_text(
        program.read_text().replace("7001", str(free_ports(1)[0])).replace("within(2.0)", "within(60.0)")
    )
    for money in (20, 40):
        done = run_command([sys.executable, "accounts.py"], tmp_path, dict(os.environ))
        assert done.stdout == f"ann has {money}, and all have {money}\n", done.stderr


def test_the_examples_of_the_table_are_what_is_sent() -> None:
    found = re.findall(r"`([^`]+)` is `([0-9a-f]+)`", PAGE.read_text(encoding="utf-8"))
    assert len(found) == 9
    names = {**vars(datetime), "Decimal": decimal.Decimal}
    for text, encoded in found:
        value: Any = eval(text, names)
        assert msgspec.msgpack.encode(value).hex() == encoded, text
        assert msgspec.msgpack.decode(bytes.fromhex(encoded), type=type(value)) == value


async def test_a_call_and_a_state_are_the_bytes_of_the_page(tmp_path: Path, accounts: ModuleType) -> None:
    (vectors,) = [block.text for block in blocks(PAGE) if block.directive == "vectors"]
    call, state = (bytes.fromhex(part) for part in vectors.split("\n\n"))
    cls = accounts.Accounts
    async with one_node(tmp_path, cls()) as raft:
        await raft.call(cls.deposit, "ann", 30)
        await raft.call(cls.withdraw, "ann", 10)
        entries = inspect(tmp_path / "node-1", 1, 100)["entries"]
        assert [entry["data"] for entry in entries if entry["kind"] == "command"][-1] == call.hex()
    alone = cls()
    alone.balance = {"ann": 20}
    assert whole(interface_of(cls), alone) == state


async def test_a_call_of_a_part_and_its_fields_are_the_bytes_of_the_page(tmp_path: Path) -> None:
    (program,) = [block.text for block in blocks(GUIDE.with_name("parts.md")) if block.directive == "save shop.py"]
    shop = module_of(tmp_path / "shop.py", program)
    (vectors,) = [block.text for block in blocks(PAGE) if block.directive == "vectors of parts"]
    call, piece = (bytes.fromhex(part) for part in vectors.split("\n\n"))
    async with one_node(tmp_path, shop.Shop()) as raft:
        token = await raft.at("locks", "report").call(shop.Lock.claim, "ann", 60.0)
        assert await raft.call(shop.Shop.order, "report", "bob") is None
        assert await raft.at("locks", "report").call(shop.Lock.owner) == "ann"
        await raft.at("locks", "report").call(shop.Lock.release, "ann")
        assert await raft.at("locks", "report").call(shop.Lock.claim, "bob", 60.0) > token
        assert call.hex() in [entry["data"] for entry in inspect(tmp_path / "node-1", 1, 100)["entries"]]
    alone = shop.Shop()
    alone.locks["report"] = shop.Lock()
    alone.locks["report"].claims = {"ann": (7, 1700000060.5)}
    assert piece in whole(interface_of(shop.Shop), alone)


async def test_a_directory_shows_calls_by_their_names(
    tmp_path: Path, accounts: ModuleType, capsys: pytest.CaptureFixture[str]
) -> None:
    cls = accounts.Accounts
    async with one_node(tmp_path, cls()) as raft:
        await raft.call(cls.deposit, "ann", 30)
    await cli_main(["raftify_cli", "debug", "persisted", str(tmp_path / "node-1")])
    shown = [entry["data"] for entry in json.loads(capsys.readouterr().out)["entries"] if entry["kind"] == "command"]
    assert shown == [
        {"state": "Accounts", "version": 1},
        {"call": "Accounts.deposit", "arguments": {"who": "ann", "amount": 30}},
    ]


class Count(Replicated):
    value: int

    def __init__(self) -> None:
        self.value = 0

    @command
    def add(self) -> int:
        self.value += 1
        return self.value


def rows(*values: Any) -> bytes:
    encoded = [msgspec.msgpack.encode(value) for value in values]
    return b"".join(b"\xc6" + len(one).to_bytes(4, "big") + one for one in encoded)


async def test_what_is_nothing_at_all_stops_no_node(tmp_path: Path) -> None:
    head = interface_of(Count).described() | {"index": 0, "time": 0}
    junk = [
        b"\xc6",
        b"\xc6\xff\xff\xff\xff",
        rows(5),
        rows(["raftify", 1]),
        rows(["raftify", 1, {"class": "Count"}]),
    ]
    before = [
        *junk,
        rows(["raftify", 1, head]),
        rows(["raftify", 1, head], ["value", "5"]),
        rows(["raftify", 1, head], ["x", 5]),
    ]
    async with nodes_in_one_loop(tmp_path, 3, Count) as rafts:
        async with RaftServiceClient.connect(rafts[0].addr) as client:
            # The first of them come before the first state, or after it: as the nodes are quick.
            answers = await asyncio.gather(*map(client.propose, before), return_exceptions=True)
        errors = [answer for answer in answers if isinstance(answer, Refused)]
        assert len(errors) >= len(junk) and all(answer == b"" for answer in answers if answer not in errors)
        for error in errors:
            assert error.code in ("raftify.wrong_call", "raftify.no_state") and error.committed is False
            assert error.retryable is (error.code == "raftify.no_state")
        await rafts[0].call(Count.add)
        for entry in junk:
            with pytest.raises(Refused, match="already has its initial state"):
                await rafts[1].propose(entry)
        # A second first state, as a leader writes it that did not hear of the one before; and one of a
        # later release, from anybody.
        for entry in (rows(["raftify", 1, head], ["value", 77], None), rows(["raftify", 2, {"version": 2}])):
            with pytest.raises(Refused, match="already has its initial state"):
                await rafts[1].propose(entry)
        assert [await raft.call(Count.add) for raft in rafts] == [2, 3, 4]


def test_a_first_state_of_a_later_release_stops_a_node_that_does_not_know_it() -> None:
    machine = Machine(Count())
    with pytest.raises(FormatTooNew, match=r"format 5; this release supports up to 4\); upgrade raftify_ffi") as caught:
        machine.apply(rows(["raftify", 5, {"version": 2}]), Applied(1, 1, 1.0))
    assert is_of_this_node(caught.value)
