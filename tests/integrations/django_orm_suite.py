"""Django's own ORM tests on our database backend, which starts its own temporary nodes. See web_suites.py.

This module is also their settings. With SUITE_BASELINE=1, they run on Django's SQLite backend instead. With
the argument `local`, each `TestCase` commits its writes, so that its queries can read the files of those nodes.
SUITE_TESTS selects other tests, as in SUITE_TESTS="-v2 basic.tests.ModelTest".
"""

import os
import re
import runpy
import sys
import unittest
from collections import Counter
from pathlib import Path

from django.test import TestCase
from django.test.runner import DiscoverRunner
from django.test.utils import iter_test_cases
from test_sqlite import *  # noqa: F403 (Django's own settings, which differ between its releases)

SUITES = (
    "basic queries lookup aggregation expressions db_functions timezones transactions schema migrations model_fields"
)
if "local" in sys.argv:
    sys.argv.remove("local")
    os.environ["SUITE_LOCAL"] = "1"  # Django imports this module again, as its settings
    SUITES = "lookup aggregation ordering"
IS_BASELINE = bool(os.environ.get("SUITE_BASELINE"))
ENGINE = "django.db.backends.sqlite3" if IS_BASELINE else "raftify_ffi.contrib.django.db"

#: Each test database replaces this address with its own.
OPTIONS = {"local": "replaced.invalid:1"} if os.environ.get("SUITE_LOCAL") else {}

DATABASES = {alias: {"ENGINE": ENGINE, "OPTIONS": dict(OPTIONS)} for alias in ("default", "other")}
TEST_RUNNER = f"{__name__}.Runner"


class Runner(DiscoverRunner):
    """Skips the tests in django_differences.txt."""

    def run_suite(self, suite, **named):
        if not OPTIONS:
            return super().run_suite(suite, **named)
        from raftify_ffi._sql.local.queries import LocalQueries

        reads, run = Counter(), LocalQueries.run

        def counting(queries, sql, *rest):
            before, result = queries.queries, run(queries, sql, *rest)
            reads[queries.queries > before] += bool(re.match(r"(/\*.*?\*/)?\s*SELECT", sql))
            return result

        LocalQueries.run = counting
        TestCase._databases_support_transactions = TestCase._databases_support_savepoints = classmethod(lambda _: False)
        result = super().run_suite(suite, **named)
        print(f"{reads[True]} of {reads.total()} queries were local")
        assert reads[True] > 0.8 * reads.total(), "only transactions and Django's SQL functions need the network"
        return result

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
