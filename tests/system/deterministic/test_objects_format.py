"""The format of calls, answers and states, as docs/reference/call-format.md and docs/internals/objects-format.md describe it."""

import asyncio
import os
import sys
from pathlib import Path
from types import ModuleType

import pytest

from raftify_ffi import RaftServiceClient, Refused
from raftify_ffi._classes.definition.replicated import interface_of
from support.harness import nodes_in_one_loop
from support.replicated.objects_format import Count, rows
from support.replicated.objects_format import accounts as accounts
from support.running.processes import free_ports, run_command


def test_the_program_of_the_guide_runs_as_it_is_shown(tmp_path: Path, accounts: ModuleType) -> None:
    program = tmp_path / "accounts.py"
    program.write_text(
        program.read_text().replace("7001", str(free_ports(1)[0])).replace("within(2.0)", "within(60.0)")
    )
    for money in (20, 40):
        done = run_command([sys.executable, "accounts.py"], tmp_path, dict(os.environ))
        assert done.stdout == f"ann has {money}, and all have {money}\n", done.stderr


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
