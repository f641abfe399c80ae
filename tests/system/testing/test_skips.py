"""Under `CI=true`, a test that is skipped for a missing tool fails."""

import os
import re
import sys
from pathlib import Path

import pytest

from support.locations import ROOT, TESTS
from support.running.processes import run_command

SUITE = """
import pytest
from support.plugins.skips import need, not_applicable

@pytest.fixture
def tool(): need("no-such-tool")

def test_present(): need("sh")
def test_program(): need("sh", "no-such-tool")
def test_fixture(tool): pass
def test_package(): pytest.importorskip("no_such_package")
def test_other_target(): not_applicable("another make target runs it")

@pytest.mark.skipif(True, reason="another platform")
def test_other_platform(): pass

@pytest.mark.skipif(False, reason="another platform")
def test_this_platform(): need("no-such-tool")

@pytest.mark.xfail
def test_expected_failure(): assert False
"""


@pytest.mark.parametrize(
    ("ci", "totals", "failed"),
    [
        ("", "1 passed, 8 skipped, 1 xfailed in", set()),
        (
            "true",
            "3 failed, 1 passed, 3 skipped, 1 xfailed, 2 errors in",
            {"test_program", "test_fixture", "test_package", "test_this_platform", "test_import.py"},
        ),
    ],
)
def test_a_missing_tool_is_a_failure_only_in_ci(tmp_path: Path, ci: str, totals: str, failed: set[str]) -> None:
    (tmp_path / "test_suite.py").write_text(SUITE)
    (tmp_path / "test_import.py").write_text("import pytest\npytest.importorskip('no_such_package')")
    (tmp_path / "test_version.py").write_text(
        "from support.plugins import skips\nskips.not_applicable('another Python')"
    )
    environment = {**os.environ, "CI": ci, "PYTHONPATH": str(TESTS), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-p",
        "support.plugins.skips",
        "--continue-on-collection-errors",
        "--color=no",
    ]
    done = run_command(command, tmp_path, environment)
    assert totals in done.stdout
    assert set(re.findall(r"^(?:FAILED|ERROR) (?:\S+::)?(\S+)", done.stdout, re.MULTILINE)) == failed


def test_this_suite_enforces_the_rule(pytestconfig: pytest.Config) -> None:
    assert pytestconfig.pluginmanager.has_plugin("support.plugins.skips")


def test_no_skipif_mark_looks_for_a_tool() -> None:
    marks = [
        f"{file.name}: {line.strip()}"
        for file in (ROOT / "tests").rglob("*.py")
        for line in re.findall(r"^.*skipif\(\s*.*\b(?:which|find_spec)\(.*$", file.read_text("utf-8"), re.MULTILINE)
    ]
    assert not marks, "call skips.need() instead, so that CI notices when the tool is missing"
