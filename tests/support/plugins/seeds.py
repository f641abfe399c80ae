"""A pytest plugin for the tests that have a parameter `seed`. It marks them `seeded`, and reads three variables:

- `TEST_SEED` is added to each seed.
- `TEST_SEEDS` replaces the number of seeds of each test.
- `TEST_SEED_SECONDS` skips a test's remaining seeds once it has run for this long in one process.
"""

import os
import time
from collections import Counter
from collections.abc import Generator

import pytest

from support.plugins.skips import not_applicable

_seconds_by_test: Counter[tuple[object, str]] = Counter()


@pytest.hookimpl(tryfirst=True)  # before pytest reads the marks
def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if count := os.environ.get("TEST_SEEDS"):
        marks = metafunc.definition.own_markers
        for at, mark in enumerate(marks):
            if mark.name == "parametrize" and mark.args[0] == "seed":
                marks[at] = pytest.mark.parametrize("seed", range(int(count))).mark


@pytest.hookimpl(tryfirst=True)  # before `-m` selects the tests
def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    for item in items:
        if _seed_of(item) is not None:
            item.add_marker("seeded")
            item.callspec.params["seed"] += int(os.environ.get("TEST_SEED", "0"))
    if os.environ.get("TEST_SEEDS"):  # each variant of a test gets its share of the time
        items.sort(key=lambda item: (_test_of(item), _seed_of(item) or 0))


def _seed_of(item: pytest.Function) -> int | None:
    return item.callspec.params.get("seed") if hasattr(item, "callspec") else None


def _test_of(item: pytest.Function) -> tuple[object, str]:
    return item.path, item.originalname


def pytest_runtest_setup(item: pytest.Function) -> None:
    limit = os.environ.get("TEST_SEED_SECONDS")
    if limit and item.get_closest_marker("seeded") and _seconds_by_test[_test_of(item)] > float(limit):
        not_applicable("the test has used up TEST_SEED_SECONDS")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Function) -> Generator[None, object, object]:
    began = time.monotonic()
    try:
        return (yield)
    finally:
        _seconds_by_test[_test_of(item)] += time.monotonic() - began
