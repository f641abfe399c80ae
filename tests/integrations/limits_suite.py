"""The storage and strategy tests of limits, with our storages as the only ones. See web_suites.py."""

import os

import pytest
from tests.aio import test_storage as aio_storage
from tests.aio import test_strategy as aio_strategy

from raftify_ffi.contrib.limits import AsyncRaftifyStorage, RaftifyStorage
from tests import test_storage, test_strategy

URL = os.environ["SUITE_URL"]


@pytest.fixture(autouse=True)
def _empty():
    RaftifyStorage(URL).reset()


def adopt(prefix, modules, url, storage):
    """Copies the tests of each class that is parametrized by storage, without the parameters for other backends."""
    fixtures = {"uri": url, "args": {}, "expected_instance": storage, "fixture": None}
    for name, suite in [item for module in modules for item in vars(module).items() if item[0].startswith("Test")]:
        for mark in getattr(suite, "pytestmark", []):
            if mark.name == "parametrize" and mark.args[0].startswith("uri, args"):
                tests = type(name, (), {key: test for key, test in vars(suite).items() if key.startswith("test_")})
                values = [fixtures[argument] for argument in mark.args[0].split(", ")]
                ours = pytest.mark.parametrize(mark.args[0], [values], ids=["raftify"])
                globals()[f"Test{prefix}" + name.removeprefix("Test").removeprefix(prefix)] = ours(tests)


adopt("Sync", (test_storage, test_strategy), URL, RaftifyStorage)
adopt("Async", (aio_storage, aio_strategy), f"async+{URL}", AsyncRaftifyStorage)
