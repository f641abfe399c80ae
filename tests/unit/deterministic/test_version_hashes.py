"""A version whose results have gained fields is described both exactly and as release 0.2.0 describes it."""

import sys
import types
from typing import Any

import pytest

from raftify_ffi import WrongDirectory
from raftify_ffi._classes.definition.hashes import hash_of
from raftify_ffi._classes.definition.replicated import signature_of, versions_of
from raftify_ffi._classes.snapshot.framing import head_of
from raftify_ffi._deterministic.machine import DeterministicMachine
from support.replicated.replica import Replica

PROGRAM = """
from dataclasses import dataclass
from typing import Annotated
from raftify_ffi import Replicated, Since, command
@dataclass
class Loan:
    who: str
    renewals: Annotated[int, Since(2)] = 0
    # fields
class Shelf(Replicated):
    size: int
    def __init__(self): self.size = 0
    # part
class Library(Replicated, version=2):
    shelf: Shelf
    def __init__(self): self.shelf = Shelf()
    @command
    def lend(self, who: str) -> Loan: return Loan(who, 1)
"""
_THIRD = {"version=2": "version=3"}
#: Edits of the program, with the hash that release 0.2.0 announces for its newest version.
IN_0_2_0 = [
    ({}, "a77701c36bc02502"),
    ({"who: str)": "who: str, days: Annotated[int, Since(2)] = 0)"}, "b431371e8e4529e3"),
    ({"@command": "@command(since=2)"}, "a77701c36bc02502"),
    ({"# part": "@command\n    def first(self) -> list[Loan]: ..."}, "609db8873f361d7e"),
    ({**_THIRD, "# fields": "fee: Annotated[int, Since(3)] = 0"}, "a389bcb03973276c"),
    ({**_THIRD, "who: str)": "who: str, days: Annotated[int, Since(3)] = 0)"}, "330828d4e75a1f0a"),
    ({**_THIRD, "shelf: Shelf": "shelf: Shelf\n    open: Annotated[bool, Since(3)] = True"}, "1ed0bcff4f8f9b12"),
    (_THIRD, "a389bcb03973276c"),
]
WITHOUT_MARKER = {"Annotated[int, Since(2)]": "int"}


@pytest.fixture
def library(monkeypatch: pytest.MonkeyPatch) -> Any:
    def edited(edits: dict[str, str]) -> Any:
        module, text = types.ModuleType("library"), PROGRAM
        for old, new in edits.items():
            text = text.replace(old, new)
        monkeypatch.setitem(sys.modules, "library", module)
        exec(compile(text, "library", "exec", dont_inherit=True), vars(module))
        return module.Library

    return edited


@pytest.mark.parametrize(("edits", "announced"), IN_0_2_0)
def test_the_hash_is_that_of_release_0_2_0(library: Any, edits: dict[str, str], announced: str) -> None:
    *_, newest = versions_of(library(edits)).values()
    assert hash_of(newest)[:8].hex() == announced


@pytest.mark.parametrize("edits", [edits for edits, _ in IN_0_2_0[4:7]])
def test_a_later_version_does_not_change_the_hash_of_an_earlier_one(library: Any, edits: dict[str, str]) -> None:
    before, after = versions_of(library({})), versions_of(library(edits))
    assert [hash_of(after[version]) for version in before] == [hash_of(one) for one in before.values()]


def test_deriving_an_older_signature_leaves_the_declared_one_unchanged(library: Any) -> None:
    signature = signature_of(library({}).lend)
    assert signature.at(1).text == "(who: str) -> {who: str}"
    assert signature.text == "(who: str) -> {renewals: int, who: str}"
    with pytest.raises(AttributeError):
        signature.result_kind = signature.at(1).result_kind  # type: ignore[misc]


async def test_a_snapshot_has_both_descriptions(library: Any) -> None:
    snapshot = await Replica(cls := library({})).snapshot()
    assert head_of(snapshot)["commands"] == {"lend": "(who: str) -> {who: str}"}
    DeterministicMachine(library(WITHOUT_MARKER)()).restore(snapshot)
    DeterministicMachine(cls()).restore(snapshot.replace(b"exact_commands", b"something_else"))
    with pytest.raises(WrongDirectory, match=r"`Loan\.renewals` was removed"):
        DeterministicMachine(library({"renewals": "extensions"})()).restore(snapshot)
