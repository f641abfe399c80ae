"""A lazy import has the hashes of an ordinary one, whether or not it has been used."""

import importlib
import itertools
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from raftify_ffi._checks.releases.hashing.fingerprint import fingerprint_of
from raftify_ffi._checks.releases.policy import Policy, Verdict
from raftify_ffi._checks.releases.release import Release, release_of
from raftify_ffi._checks.releases.source_reader import source_digests_of
from raftify_ffi._classes.definition.replicated import versions_of

FILES = {
    "till.py": """
from raftify_ffi import Replicated, command
#lazy import colorsys
#lazy import market.deep.er.rates
#lazy import market.tips as tips
#lazy from market import exported
#lazy from .rules import FEE, Tax, discount, usual

class Till(Replicated):
    total: float = 0
    @command
    def sell(self) -> None:
        self.total += discount(FEE) + usual(1) + Tax.RATE + Tax().due() + exported()
        self.total += market.deep.er.rates.rate() + tips.TIP + colorsys.ONE_THIRD
""",
    "__init__.py": "#lazy from .inner import exported",
    "inner.py": "def exported(): return 101",
    "rules.py": """
import functools
#lazy from .base import BASE
FEE = 102
def discount(cents, off=0): return cents - 103 - BASE
usual = functools.partial(discount, off=104)
class Tax:
    RATE = 105
    def due(self): return 106
""",
    "base.py": "BASE = 107",
    "tips.py": "TIP = 108",
    "deep/er/rates.py": "def rate(): return 109",
}
MODULES = ["colorsys", "market", "market.deep.er.rates", *(f"market.{name.removesuffix('.py')}" for name in FILES)]
SPELLINGS: dict[str, Callable[[str], str]] = {
    "eager": lambda text: text.replace("#lazy ", ""),
    "option": lambda text: text.replace("#lazy ", ""),
    "keyword": lambda text: text.replace("#lazy ", "lazy "),
    "listed": lambda text: f"__lazy_modules__ = {MODULES}\n" + text.replace("#lazy ", ""),
}
Deploy = Callable[..., Release]


@pytest.fixture
def deploy(tmp_path: Path) -> Deploy:
    numbers = itertools.count()

    def deploy(spelling: str, edits: dict[str, str] | None = None, *, is_used: bool = False) -> Release:
        root = tmp_path / str(next(numbers))
        for name, text in FILES.items():
            file = root / "market" / name
            file.parent.mkdir(parents=True, exist_ok=True)
            for old, new in (edits or {}).items():
                text = text.replace(old, new)
            file.write_text(SPELLINGS[spelling](text))

        with pytest.MonkeyPatch.context() as patch:
            patch.syspath_prepend(root)
            sys.set_lazy_imports("all" if spelling == "option" else "normal")  # as `-X lazy_imports` does
            try:
                return imported_release(is_used)
            finally:
                sys.set_lazy_imports("normal")
                for name in [name for name in sys.modules if name.partition(".")[0] == "market"]:
                    del sys.modules[name]

    return deploy


def imported_release(is_used: bool) -> Release:
    cls = importlib.import_module("market.till").Till
    if is_used:
        cls.sell.function(cls())

    versions = versions_of(cls)
    failures: dict[str, Exception] = {}
    reached_files: dict[str, str] = {}
    code = fingerprint_of(versions, failures, reached_files)
    assert not failures
    return release_of(versions, code, source_digests_of(versions, reached_files=reached_files))


@pytest.mark.parametrize("spelling", ["keyword", "listed", "option"])
def test_a_release_does_not_depend_on_when_its_imports_run(deploy: Deploy, spelling: str) -> None:
    unused = deploy(spelling)
    assert unused.source.id
    assert unused == deploy(spelling, is_used=True)
    assert unused.code.id == deploy("eager").code.id


@pytest.mark.parametrize("spelling", ["keyword", "listed", "option"])
@pytest.mark.parametrize("number", range(101, 110))
def test_an_edit_behind_a_lazy_import_is_noticed(deploy: Deploy, spelling: str, number: int) -> None:
    pair = Policy(deploy(spelling, {str(number): "7"}), refuses=True).pair(deploy(spelling))
    assert pair.commands(1, may_be_older=False) == {"Till.sell": Verdict.UNMARKED}
    assert len(pair.edits()) == 1


def test_a_lazy_import_that_fails_hides_nothing_else(deploy: Deploy) -> None:
    missing = {"import colorsys": "import not_installed as colorsys"}
    assert deploy("keyword", missing).code.id != deploy("keyword", missing | {"101": "7"}).code.id
