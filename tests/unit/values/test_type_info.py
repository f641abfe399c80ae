"""Defining a class inspects each of its types many times, so these walks must not visit more than they need."""

import cProfile
from typing import Any

from pydantic import create_model

from raftify_ffi._values.types.type_info import needs_stand_ins, type_info


def calls_to_decide(depth: int) -> int:
    """Returns the number of Python calls that `needs_stand_ins` makes for this many nested models."""
    model: Any = int
    for _ in range(depth):
        model = create_model("Level", inner=(model, ...))
    info = type_info(list[model])

    with cProfile.Profile() as profile:
        assert needs_stand_ins(info)
    return sum(one.callcount for one in profile.getstats() if "_values" in getattr(one.code, "co_filename", ""))


def test_the_fields_of_a_model_are_not_visited_to_find_that_it_needs_a_stand_in() -> None:
    assert calls_to_decide(8) == calls_to_decide(1) > 0
