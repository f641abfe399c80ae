"""`rehearse` lists the edits of the source, and gives each release its own modules."""

import json
from pathlib import Path
from typing import Any

import pytest

from support.running.cli_runner import answer, raftify_cli

BILLING = """
from raftify_ffi import Replicated, command, query
{imports}

class Billing(Replicated):
    total: int = 0

    @command
    def bill(self, net: int) -> None:
        self.total += rules.price(net)
"""
PLAIN_RULES = "FEE = {fee}\ndef price(net): return net + FEE"
REGISTERED_RULES = """
RULES = []
@RULES.append
def add_fee(net): return net + {fee}
def price(net): return sum(rule(net) for rule in RULES)
"""
NEW_FILE = "new/outlet/billing.py"
OLD_FILE = "old/outlet/billing.py"


@pytest.fixture
def releases(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory in which the new release is importable, as after its installation."""
    monkeypatch.syspath_prepend(tmp_path / "new")
    return tmp_path


def write(root: Path, imports: str = "from outlet import rules", rules: str = PLAIN_RULES) -> None:
    for release, fee in ("old", 19), ("new", 21):
        package = root / release / "outlet"
        package.mkdir(parents=True)
        (package / "billing.py").write_text(BILLING.format(imports=imports))
        (package / "rules.py").write_text(rules.format(fee=fee))


def rehearse(root: Path, new: str, old: str, *arguments: str) -> Any:
    return raftify_cli(root, "rehearse", "--store", f"{new}:Billing", "--against", f"{old}:Billing", *arguments)


@pytest.mark.parametrize(
    ("new", "imports"),
    [
        ("outlet.billing", "from outlet import rules"),
        pytest.param(NEW_FILE, "import outlet.rules as rules", marks=pytest.mark.deep),
        pytest.param(NEW_FILE, "from . import rules", marks=pytest.mark.deep),
    ],
)
def test_a_package_needs_no_init_file(releases: Path, new: str, imports: str) -> None:
    write(releases, imports)
    done = rehearse(releases, new, OLD_FILE)
    assert done.returncode == 1, done.stderr
    assert json.loads(done.stdout)["edits"] == ["`outlet.rules.FEE` was edited"]


def test_a_release_that_imports_the_modules_of_the_other_is_an_error(releases: Path) -> None:
    write(releases)
    done = rehearse(releases, "outlet.billing", "old.outlet.billing")
    assert done.returncode == 2
    assert "old/outlet/rules.py, so that module would be compared with itself" in done.stderr


@pytest.mark.deep
def test_a_module_that_both_releases_share_is_named(releases: Path) -> None:
    write(releases)
    (releases / "old/outlet/rules.py").unlink()
    found = answer(rehearse(releases, "outlet.billing", OLD_FILE))
    assert found["notes"] == ["Both releases use the same copy of `outlet.rules`, so no edit there can show."]


def test_an_edit_that_the_analysis_misses_is_listed_with_the_advice_to_replay(releases: Path) -> None:
    write(releases, rules=REGISTERED_RULES)
    done = rehearse(releases, NEW_FILE, OLD_FILE, "--output", "table")
    assert done.returncode == 0, done.stderr
    assert "source: `outlet.rules.add_fee` was edited" in done.stdout
    assert "raftify_cli rehearse DIR" in done.stdout


def test_identical_source_passes_although_a_value_differs(releases: Path) -> None:
    rules = """
import dataclasses, os
@dataclasses.dataclass(frozen=True)
class Settings:
    fee: int = 2
    process: int = os.getpid()
settings = Settings()
def price(net): return net + settings.fee
"""
    write(releases, rules=rules)
    found = answer(rehearse(releases, NEW_FILE, OLD_FILE))
    assert (found["unmarked"], found["edits"]) == ([], [])
    assert "a value that differs" in found["notes"][0]


@pytest.mark.deep
@pytest.mark.parametrize(
    ("target", "exit_code", "edit"),
    [
        ("rules", 1, "`outlet.rules.FEE` was edited"),
        ("plugin", 0, "the module `outlet.rules` was edited, which nodes do not notice"),
    ],
)
def test_a_module_that_is_imported_by_a_call_is_compared(
    releases: Path, target: str, exit_code: int, edit: str
) -> None:
    write(releases, f"import importlib\n{target} = importlib.import_module('outlet.rules')")
    done = rehearse(releases, "outlet.billing", OLD_FILE)
    assert (done.returncode, json.loads(done.stdout)["edits"]) == (exit_code, [edit])
