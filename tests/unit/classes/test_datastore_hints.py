"""The messages of a deterministic class mention `Datastore` only where one would help."""

import pytest

from raftify_ffi import Datastore
from raftify_ffi._classes.definition.replicated import interface_of
from support.replicated.checked_replica import CheckedReplica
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
        self.at = float(time.time())
    #method
"""
WITH_PART = {"#field": "#field\n    counters: kit.Counters\n    def __init__(self): self.counters = kit.Counters()"}


@pytest.mark.parametrize(
    ("edit", "has_hint"),
    [
        ({}, True),
        ({"(Replicated)": "(Timed)", "#method": "def on_alarm(self, name): ..."}, True),
        (WITH_PART, False),
        ({"(Replicated)": "(kit.Counters)"}, False),
        ({"time.time()": "hash(name)"}, False),
    ],
    ids=["plain", "timed", "part", "kit", "hash"],
)
def test_a_warning_about_a_call(
    load: Load, edit: dict[str, str], has_hint: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    cls = load(DESK, edit).Desk
    replica = CheckedReplica(cls)
    replica.call(cls.stamp, "ann")
    (warning,) = replica.warnings()
    assert (HINT in warning) is has_hint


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
    assert issubclass(interface_of(load(DESK, edit, {"(Replicated)": "(Datastore)"}).Desk).cls, Datastore)

    with pytest.raises(TypeError) as raised:
        load(DESK, edit, WITH_PART)
    assert HINT not in str(raised.value)


@pytest.mark.parametrize("edit", [{"name: str": "name: complex"}, {"at: float": "at: Any"}])
def test_a_type_that_a_datastore_rejects_too(load: Load, edit: dict[str, str]) -> None:
    with pytest.raises(TypeError) as raised:
        load(DESK, edit)
    assert HINT not in str(raised.value)
