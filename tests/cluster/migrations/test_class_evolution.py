"""Fields, arguments and methods that are added with `Since` and `since=`."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated

import pytest

from raftify_ffi import Raft, RaftError, RaftServiceClient, Refused, Replicated, Since, command, query
from support.faults.rolling_deploys import switched, three
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT
from support.replicated.class_evolution import Old, OldNote


@dataclass
class Note:
    text: str
    tags: Annotated[list[str], Since(2)] = field(default_factory=list)


class New(Replicated, name="Notes", version=2):
    notes: list[Note]
    writes: Annotated[int, Since(2)] = 0

    def __init__(self) -> None:
        self.notes = []

    @command(changed=2)
    def write(self, note: Note, copies: Annotated[int, Since(2)] = 1) -> int:
        self.notes += [Note(note.text, [*note.tags, "seen"]) for _ in range(copies)]
        self.writes += 1
        return len(self.notes)

    @query
    def last(self, back: Annotated[int, Since(2)] = 1) -> Note:
        return self.notes[-back]

    @query(since=2)
    def count(self) -> int:
        return self.writes


async def test_a_cluster_is_upgraded_rolled_back_and_activated_while_old_and_new_clients_call(tmp_path: Path) -> None:
    async with three(tmp_path, Old) as nodes, RaftServiceClient.connect(nodes.rafts[1].addr) as new:
        await nodes.rafts[1].call(Old.write, OldNote("a"))
        await nodes.start(1, New)
        for number, caller in enumerate((nodes.rafts[1], new), start=2):
            assert await caller.within(TIMEOUT).call(New.write, Note("b")) == number
            assert await caller.call(New.last) == Note("b")
            for method, *arguments in (
                (New.write, Note("c"), 2),
                (New.write, Note("c", ["x"])),
                (New.last, 2),
                (New.count,),
            ):
                with pytest.raises(Refused, match=r"version 1\b") as caught:
                    await caller.call(method, *arguments)
                assert caught.value.code == "raftify.version"
        assert (nodes.rafts[1].store.writes, nodes.rafts[1].store.notes[-1].tags) == (0, [])
        await nodes.rafts[1].snapshot()
        assert await (await nodes.start(1, Old)).within(TIMEOUT).call(Old.last) == OldNote("b")
        await nodes.deploy(New)
        await switched(nodes.rafts[1])
        async with RaftServiceClient.connect(nodes.rafts[1].addr) as old:
            assert await old.within(TIMEOUT).call(Old.write, OldNote("d")) == 4
            assert await old.call(Old.last) == OldNote("d")
        assert await new.within(TIMEOUT).call(New.last) == Note("d", ["seen"])
        assert await new.call(New.write, Note("e", ["x"]), 2) == 6
        assert (await new.call(New.count), await new.call(New.last, 2)) == (2, Note("e", ["x", "seen"]))


async def test_an_undeclared_edit_is_rejected_with_the_fix(tmp_path: Path) -> None:
    class Unmarked(Old, name="Notes"):
        @command
        def write(self, note: OldNote, copies: int = 1) -> int:
            return 0

    class Retyped(Old, name="Notes"):
        @command
        def write(self, note: str) -> int:
            return 0

    addr, config = free_addrs(1)[0], quick_config(tmp_path)
    async with Raft.build(1, addr, Old(), config) as raft:
        await raft.call(Old.write, OldNote("a"))
    for cls, fix in ((Unmarked, r"copies: Annotated\[int, Since\(2\)\].*version=2"), (Retyped, "is now str.*before=")):
        with pytest.raises(RaftError, match=fix):
            async with Raft.build(1, addr, cls(), config) as raft:
                await raft.call(cls.last)
