"""Property tests: a `Replicated` class either rejects a type or a value with a clear error, or keeps it exactly.

The examples are the same in every run. `PROPERTY_EXAMPLES=20000` tries that many random ones for each test.
"""

import asyncio
import os
from typing import Any

import pytest
from hypothesis import HealthCheck, assume, given, settings
from hypothesis import strategies as st

from raftify_ffi import InvalidArgument, Replicated
from support.replicated.generated_types import Typed, altered, any_variants, fingerprint, lossy_variants, types
from support.replicated.replica import Replica, holder_of

_EXAMPLES = int(os.environ.get("PROPERTY_EXAMPLES", "0"))
examples = settings(
    max_examples=_EXAMPLES or 100,
    derandomize=not _EXAMPLES,
    database=None,
    deadline=None,
    suppress_health_check=list(HealthCheck),
)
pytestmark = pytest.mark.hangs_after(300 + _EXAMPLES)


def assert_starts_with(error: Exception, start: str) -> None:
    assert str(error).startswith(start)


def accepted(typed: Typed) -> Any:
    """Returns a class for the type. If the library rejects the type, its error must name the field."""
    try:
        return holder_of(typed.annotation)
    except TypeError as error:
        assert_starts_with(error, "Holder.values: ")
    assume(False)


def restored(holder: Any, value: Any) -> Any:
    replica = Replica(holder)
    replica.state.values["a"] = value
    asyncio.run(replica.restart())
    return replica.state.values["a"]


def restored_in_a_part(annotation: Any, value: Any) -> Any:
    """The fields of parts are written and restored by other code than those of the class itself."""
    cell = type("Cell", (Replicated,), {"__annotations__": {"value": annotation}})

    def initialize(self: Any) -> None:
        self.cells = {}

    replica = Replica(
        type("Sheet", (Replicated,), {"__annotations__": {"cells": dict[str, cell]}, "__init__": initialize})
    )
    replica.state.cells["a"] = cell()
    replica.state.cells["a"].value = value
    asyncio.run(replica.restart())
    return replica.state.cells["a"].value


@examples
@given(types(overwriting_hooks=True), st.data())
def test_a_restore_gives_back_exactly_any_value_of_the_declared_type(typed: Typed, data: st.DataObject) -> None:
    holder, value = accepted(typed), data.draw(typed.values)
    expected = fingerprint(value)
    assert fingerprint(restored(holder, value)) == expected
    assert fingerprint(restored_in_a_part(typed.annotation, value)) == expected
    assert fingerprint(value) == expected


@examples
@given(types(overwriting_hooks=True), st.data())
@pytest.mark.deep
def test_a_value_of_another_type_is_restored_exactly_or_fails_the_snapshot(typed: Typed, data: st.DataObject) -> None:
    holder = accepted(typed)
    value = altered(data.draw, data.draw(typed.values), any_variants)
    try:
        back = restored(holder, value)
    except TypeError as error:
        assert_starts_with(error, "Holder.values holds ")
    else:
        assert fingerprint(back) == fingerprint(value)


@examples
@given(types(overwriting_hooks=False), st.data())
def test_an_argument_of_the_declared_type_arrives_exactly(typed: Typed, data: st.DataObject) -> None:
    holder, value = accepted(typed), data.draw(typed.values)
    replica = Replica(holder)
    replica.call(holder.put, value)
    assert fingerprint(replica.state.values["a"]) == fingerprint(value)


@examples
@given(types(overwriting_hooks=True), st.data())
@pytest.mark.deep
def test_a_result_of_the_declared_type_arrives_exactly(typed: Typed, data: st.DataObject) -> None:
    holder, value = accepted(typed), data.draw(typed.values)
    replica = Replica(holder)
    replica.state.values["a"] = value
    assert fingerprint(replica.call(holder.get)) == fingerprint(value)


@examples
@given(types(overwriting_hooks=True), st.data())
def test_an_argument_or_result_that_would_lose_data_is_rejected(typed: Typed, data: st.DataObject) -> None:
    holder = accepted(typed)
    value = altered(data.draw, data.draw(typed.values), lossy_variants)
    replica = Replica(holder)
    try:
        replica.call(holder.put, value)
    except InvalidArgument as error:
        assert_starts_with(error, "Holder.put(")
    else:
        assert fingerprint(replica.state.values["a"]) == fingerprint(value)
    replica.state.values["a"] = value
    try:
        result = replica.call(holder.get)
    except TypeError as error:
        assert_starts_with(error, "Holder.get was applied")
    else:
        assert fingerprint(result) == fingerprint(value)
