"""Why a test may be skipped, and a pytest plugin that enforces it under `CI=true`.

A test that does not apply (another platform, Python version or make target) uses a `skipif` mark or calls
`not_applicable`. Any other skip, such as `need`, `pytest.skip` or `pytest.importorskip`, means that the machine lacks
a tool. It stays a skip on a developer's machine and is a failure in CI.
"""

import os
import shutil
from collections.abc import Generator
from typing import NoReturn

import pytest

_NOT_APPLICABLE = "not applicable: "


def need(*tools: str) -> None:
    """Skips the test, or fails it in CI, unless these programs are on the PATH."""
    __tracebackhide__ = True
    for tool in tools:
        if shutil.which(tool) is None:
            pytest.skip(f"{tool} is not installed")


def not_applicable(reason: str) -> NoReturn:
    """Skips the test or module, in CI too. Use it only where installing a tool would not help."""
    __tracebackhide__ = True
    pytest.skip(_NOT_APPLICABLE + reason, allow_module_level=True)


def _fail_unexpected_skip(report: pytest.TestReport | pytest.CollectReport, expected: set[str]) -> None:
    # An expected failure is reported as skipped too, but with a traceback in place of the tuple.
    if os.environ.get("CI") != "true" or not report.skipped or not isinstance(report.longrepr, tuple):
        return
    reason = report.longrepr[2].removeprefix("Skipped: ")
    if reason not in expected and not reason.startswith(_NOT_APPLICABLE):
        report.outcome = "failed"
        report.longrepr = (
            f"{reason}: a test must not be skipped for a missing tool when CI=true. Install the tool in .ci/run, "
            "or use a skipif mark or skips.not_applicable() if the test does not apply here."
        )


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    _fail_unexpected_skip(report, {mark.kwargs.get("reason", "") for mark in item.iter_markers("skipif")})
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    _fail_unexpected_skip(report, set())
    return report
