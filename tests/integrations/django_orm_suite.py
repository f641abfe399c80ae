"""Django's own ORM tests on our database backend, which starts its own temporary nodes. See web_suites.py.

This module is also their settings. With SUITE_BASELINE=1, they run on Django's SQLite backend instead. With
SUITE_LOCAL=1, they read the files of those nodes. SUITE_TESTS selects other tests, as in SUITE_TESTS="-v2 basic.tests.ModelTest".
"""

import os
import re
import runpy
import sys
import unittest
from pathlib import Path

from django.test.runner import DiscoverRunner
from django.test.utils import iter_test_cases
from test_sqlite import *  # noqa: F403 (Django's own settings, which differ between its releases)

SUITES = (
    "basic queries lookup aggregation expressions db_functions timezones transactions schema migrations model_fields"
)
IS_BASELINE = bool(os.environ.get("SUITE_BASELINE"))
ENGINE = "django.db.backends.sqlite3" if IS_BASELINE else "raftify_ffi.contrib.django.db"

#: Each test database replaces this address with its own.
OPTIONS = {"local": "replaced.invalid:1"} if os.environ.get("SUITE_LOCAL") else {}

DATABASES = {alias: {"ENGINE": ENGINE, "OPTIONS": dict(OPTIONS)} for alias in ("default", "other")}
TEST_RUNNER = f"{__name__}.Runner"


class Runner(DiscoverRunner):
    """Skips the tests in django_differences.txt."""

    def build_suite(self, *arguments, **named):
        suite = super().build_suite(*arguments, **named)
        for line in [] if IS_BASELINE else Path(__file__).with_name("django_differences.txt").read_text().splitlines():
            pattern, _, reason = line.partition("  # ")
            for test in iter_test_cases(suite):
                if re.fullmatch(pattern, test.id()):
                    name = test.id().rpartition(".")[2]
                    setattr(test, name, unittest.skip(reason)(getattr(test, name)))
        return suite


if __name__ == "__main__":
    sys.argv += ["--settings=django_orm_suite", "--parallel=1", *os.environ.get("SUITE_TESTS", SUITES).split()]
    runpy.run_module("runtests", run_name="__main__", alter_sys=True)
