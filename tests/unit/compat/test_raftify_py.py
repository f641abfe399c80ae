"""`raftify_ffi.compat` has everything that raftify-py's compiled module had."""

import inspect
import json
from functools import cache
from typing import Any

import pytest

from raftify_ffi import compat
from raftify_ffi._raftify_py.aliases import OTHER_NAMES
from support.compat import raftify_py
from support.locations import ROOT

RECORDED = ROOT / "tests" / "data" / "raftify-py"


@cache
def recorded() -> dict[str, dict[str, Any]]:
    facts: dict[str, dict[str, Any]] = json.loads((RECORDED / "0.1.67.json").read_text(encoding="utf-8"))
    return facts


@pytest.mark.parametrize("name", recorded()["names"])
def test_every_name_is_there_and_takes_the_same_arguments(name: str) -> None:
    kind, _, part = name.partition(".")
    thing = getattr(compat, kind)
    if part and not hasattr(thing, part):
        thing = thing()  # what is set when it is made
    thing = getattr(thing, part) if part else thing
    form = recorded()["names"][name]
    if not form:
        return
    theirs = inspect.signature(eval(f"lambda {form[1:-1]}: None"))
    ours = inspect.signature(thing)
    ours.bind(*theirs.parameters)
    if not part.startswith("set_") and not {"dict", "s", "v"} & set(theirs.parameters):  # names that nobody gives
        others = getattr(thing, OTHER_NAMES, {})
        named = {others.get(other, other): None for other in theirs.parameters if other != "self"}
        ours.bind(*list(theirs.parameters)[: "self" in theirs.parameters], **named)


@pytest.mark.parametrize("expression", recorded()["answers"])
def test_every_answer_is_the_same(expression: str) -> None:
    assert raftify_py.answers(compat, expression) == {expression: recorded()["answers"][expression]}
