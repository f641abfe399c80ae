"""A pytest plugin that marks tests for the tiers of the gate.

- `unit`: the test needs no real node. Every node needs a directory, so this marks the tests that request none. Mark a
  test `unit` yourself if its directory holds no node.
- `statements`, and `deep`: the test runs the frozen SQL engine of release 0.2.0, through the fixture `sql_statements` or
  the parameter value "statements". The tests of recorded data in `compat/` stay in the gate.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from raftify_ffi._bridge.open_node import Opening

_DIRECTORY_FIXTURES = {"tmp_path", "tmp_path_factory", "raft_cluster"}


@pytest.hookimpl(tryfirst=True)  # before `-m` selects the tests
def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    for item in items:
        if _DIRECTORY_FIXTURES.isdisjoint(item.fixturenames):
            item.add_marker("unit")
        values = item.callspec.params.values() if hasattr(item, "callspec") else ()
        is_parameter = "statements" in [value for value in values if isinstance(value, str)]
        if (is_parameter or "sql_statements" in item.fixturenames) and item.path.parent.name != "compat":
            item.add_marker("statements")
            item.add_marker("deep")


@pytest.fixture(autouse=True)
def _unit_tests_start_no_node(request: pytest.FixtureRequest) -> Iterator[None]:
    def reject(_: Opening) -> None:
        raise AssertionError("this test starts a node, so it is not a unit test: give it the fixture tmp_path")

    with pytest.MonkeyPatch.context() as patches:
        if request.node.get_closest_marker("unit"):
            patches.setattr(Opening, "_open", reject)
        yield
