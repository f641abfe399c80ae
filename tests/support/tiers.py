"""A pytest plugin that marks tests for the tiers of the gate, and shifts their seeds.

- `unit`: the test needs no real node. Every node needs a directory, so this marks the tests that request none. Mark a
  test `unit` yourself if its directory holds no node.
- `seeded`: the test has a parameter `seed`. The environment variable `TEST_SEED` is added to it.
"""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest

from raftify_ffi._bridge.open_node import Opening

_DIRECTORY_FIXTURES = {"tmp_path", "tmp_path_factory", "raft_cluster"}


@pytest.hookimpl(tryfirst=True)  # before `-m` selects the tests
def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    shift = int(os.environ.get("TEST_SEED", "0"))
    for item in items:
        if _DIRECTORY_FIXTURES.isdisjoint(item.fixturenames):
            item.add_marker("unit")
        parameters = item.callspec.params if hasattr(item, "callspec") else {}
        if "seed" in parameters:
            item.add_marker("seeded")
            parameters["seed"] += shift


@pytest.fixture(autouse=True)
def _unit_tests_start_no_node(request: pytest.FixtureRequest) -> Iterator[None]:
    def reject(_: Opening) -> None:
        raise AssertionError("this test starts a node, so it is not a unit test: give it the fixture tmp_path")

    with pytest.MonkeyPatch.context() as patches:
        if request.node.get_closest_marker("unit"):
            patches.setattr(Opening, "_open", reject)
        yield
