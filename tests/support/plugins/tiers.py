"""A pytest plugin that keeps each test within the cost of its folder.

It also marks the tests of the frozen SQL engine of release 0.2.0 as `statements` and `deep`. They have the fixture
`sql_statements`, or the parameter value "statements". The tests of recorded data in `compat/` stay in the gate.
"""

import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from raftify_ffi._bridge.open_node import Opening
from support.harness import profile
from support.locations import ROOT


@pytest.hookimpl(tryfirst=True)  # before `-m` selects the tests
def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    for item in items:
        values = item.callspec.params.values() if hasattr(item, "callspec") else ()
        is_parameter = "statements" in [value for value in values if isinstance(value, str)]
        if (is_parameter or "sql_statements" in item.fixturenames) and item.path.parent.name != "compat":
            item.add_marker("statements")
            item.add_marker("deep")


def _record_instances(patches: pytest.MonkeyPatch, cls: type, created: list[type]) -> None:
    create = cls.__init__

    def record_and_create(*arguments: Any, **options: Any) -> None:
        created.append(cls)
        create(*arguments, **options)

    patches.setattr(cls, "__init__", record_and_create)


@pytest.fixture(autouse=True)
def _stays_within_its_folder(request: pytest.FixtureRequest) -> Iterator[None]:
    folders = () if request.node.get_closest_marker("deep") else request.path.parents
    is_unit, is_cluster = (ROOT / "tests" / name in folders for name in ("unit", "cluster"))
    created: list[type] = []
    with pytest.MonkeyPatch.context() as patches:
        if is_unit or is_cluster:
            _record_instances(patches, subprocess.Popen, created)
        if is_unit:
            _record_instances(patches, Opening, created)
            # A single node cannot lose its leadership, but waits for an election timeout at its first start.
            patches.setattr(profile, "default_elections", profile.QUICK_ELECTIONS)
        yield
    assert subprocess.Popen not in created, "this test starts a process, so move it to tests/system"
    assert created.count(Opening) <= 1, "this test starts several nodes, or restarts one, so move it to tests/cluster"
