"""The fixture `import_releases`, for recorded data that includes the source of its class."""

import importlib
import sys

import pytest


@pytest.fixture
def import_releases(monkeypatch):
    """Returns a function that imports releases from a directory. Each directory uses the same module names."""

    def import_from(directory, letters):
        monkeypatch.syspath_prepend(directory)
        return [importlib.import_module(f"release_{letter}") for letter in letters]

    yield import_from
    for name in [name for name in sys.modules if name[:-1] == "release_"]:
        del sys.modules[name]
