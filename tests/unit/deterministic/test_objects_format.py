"""The format of calls, answers and states, as docs/reference/call-format.md and docs/internals/objects-format.md describe it."""

import datetime
import decimal
import json
import re
from pathlib import Path
from types import ModuleType
from typing import Any

import msgspec
import pytest

from raftify_ffi import Applied, FormatTooNew, cli_main
from raftify_ffi._apply.faults import is_node_fault
from raftify_ffi._classes.definition.replicated import interface_of
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi._deterministic.snapshots.serialized_state import whole
from raftify_ffi._ffi.offline import inspect
from support.harness import one_node
from support.locations import ROOT
from support.replicated.objects_format import GUIDE, Count, rows
from support.replicated.objects_format import accounts as accounts
from support.running.doc_examples import blocks
from support.running.source_modules import module_of

PAGE = ROOT / "docs" / "internals" / "objects-format.md"
CALL_FORMAT = ROOT / "docs" / "reference" / "call-format.md"


def test_the_examples_of_the_table_are_what_is_sent() -> None:
    found = re.findall(r"`([^`]+)` is `([0-9a-f]+)`", CALL_FORMAT.read_text(encoding="utf-8"))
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
    (program,) = [block.text for block in blocks(GUIDE) if block.directive == "save shop.py"]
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


def test_a_first_state_of_a_later_release_stops_a_node_that_does_not_know_it() -> None:
    machine = DeterministicMachine(Count())
    with pytest.raises(
        FormatTooNew, match=r"format 11; this release supports up to 10\); upgrade raftify_ffi"
    ) as caught:
        machine.apply(rows(["raftify", 11, {"version": 2}]), Applied(1, 1, 1.0))
    assert is_node_fault(caught.value)
