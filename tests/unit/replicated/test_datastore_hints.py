"""The messages of a deterministic class mention `Datastore` only where one would help."""

import pytest

from raftify_ffi._checks.mistakes.calls import find_calls
from raftify_ffi._replicated.definition.replicated import interface_of
from support.replicated.releases import Load
from support.replicated.releases import load as load

HINT = "a deployed class becomes one through a migration with `before=`"
DESK = """
import time
from typing import Any
from raftify_ffi import Datastore, Index
class Line(NamedTuple):
    item: str
class Desk(Replicated):
    at: float = 0.0
    #field
    @command
    def stamp(self, name: str) -> None:
        self.at = time.time()
    #method
"""
WITH_PART = {"#field": "#field\n    counters: kit.Counters"}
WITH_MIGRATION = {
    "class Desk(Replicated):": "class Old(Replicated, name='Desk'):\n    at: float = 0.0\n"
    "class Desk(Replicated, version=2, before=Old):",
    "self.at = time.time()": "pass",
    "#method": "def upgrade(self, old):\n        self.at = time.time()",
}


@pytest.mark.parametrize(
    ("edit", "has_hint"),
    [
        ({}, True),
        ({"(Replicated)": "(Timed)", "#method": "def on_alarm(self, name): ..."}, True),
        (WITH_PART, False),
        ({"(Replicated)": "(kit.Counters)"}, False),
        (WITH_MIGRATION, False),
        ({"time.time()": "hash(name)"}, False),
    ],
    ids=["plain", "timed", "part", "kit", "migration", "hash"],
)
def test_a_warning_about_a_call(
    load: Load, edit: dict[str, str], has_hint: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    (finding,) = find_calls(interface_of(load(DESK, edit).Desk))
    assert (HINT in finding.text) is has_hint


@pytest.mark.parametrize(
    "edit",
    [
        {"name: str": "name: dict[str, Any]"},
        {"#field": "#field\n    rows: Table[str, Any]"},
        {"#field": "#field\n    rows: Annotated[Table[str, Line], Index('item')]"},
    ],
    ids=["argument", "row", "index"],
)
def test_a_rejected_class_that_is_a_valid_datastore(load: Load, edit: dict[str, str]) -> None:
    with pytest.raises(TypeError, match=HINT):
        load(DESK, edit)
    assert interface_of(load(DESK, edit, {"(Replicated)": "(Datastore)"}).Desk).is_datastore

    with pytest.raises(TypeError) as raised:
        load(DESK, edit, WITH_PART)
    assert HINT not in str(raised.value)


@pytest.mark.parametrize("edit", [{"name: str": "name: complex"}, {"at: float": "at: Any"}])
def test_a_type_that_a_datastore_rejects_too(load: Load, edit: dict[str, str]) -> None:
    with pytest.raises(TypeError) as raised:
        load(DESK, edit)
    assert HINT not in str(raised.value)
