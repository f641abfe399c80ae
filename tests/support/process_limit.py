"""A pytest plugin that limits how many of the gate's test cases start a process.

A Python process costs 0.2 to 0.9 CPU seconds, which is many times the cost of a typical test. A process in a fixture
that several tests share does not count.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

#: A design limit. Lower it when you can, and never raise it.
MAX_CASES_WITH_PROCESSES = 305

#: Reports carry this property from the workers to the main process.
_STARTS_A_PROCESS = ("starts_a_process", True)
_cases: set[str] = set()


@pytest.fixture(autouse=True)  # pytest sets it up after the shared fixtures, and before the test's own
def _note_processes(request: pytest.FixtureRequest) -> Iterator[None]:
    start, test = subprocess.Popen.__init__, request.node

    def note_and_start(*arguments: Any, **options: Any) -> None:
        test.user_properties.append(_STARTS_A_PROCESS)
        start(*arguments, **options)

    with pytest.MonkeyPatch.context() as patches:
        patches.setattr(subprocess.Popen, "__init__", note_and_start)
        yield


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if _STARTS_A_PROCESS in report.user_properties and "deep" not in report.keywords:
        _cases.add(report.nodeid)


def pytest_sessionfinish(session: pytest.Session) -> None:
    if len(_cases) > MAX_CASES_WITH_PROCESSES:
        session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED


def pytest_terminal_summary(terminalreporter: Any) -> None:
    if len(_cases) > MAX_CASES_WITH_PROCESSES:
        terminalreporter.write_line(
            f"FAILED: {len(_cases)} test cases start a process, and the limit is {MAX_CASES_WITH_PROCESSES}. Use "
            "cli_runner.raftify_cli or a shared node, or mark the new cases deep.",
            red=True,
        )
    elif _cases:
        terminalreporter.write_line(f"{len(_cases)} of at most {MAX_CASES_WITH_PROCESSES} test cases start a process")
