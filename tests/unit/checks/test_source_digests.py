"""The digests of an application's source: what they cover, what they ignore, and when they are unknown."""

import importlib
import py_compile
import runpy
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from raftify_ffi._checks.releases.hashing.fingerprint import fingerprint_of
from raftify_ffi._checks.releases.source_digests import SourceChange, SourceDigests, listed_edits
from raftify_ffi._checks.releases.source_reader import source_digests_of
from raftify_ffi._checks.releases.source_syntax import digest_module
from raftify_ffi._deterministic.machine import DeterministicMachine

BILLING = """
from raftify_ffi import Replicated, command, query, query as read
from .rules import *
from .plugins import *

class Billing(Replicated):
    total: int = 0

    @command
    def bill(self, net: int) -> None:
        from outlet.lazy.deep import rates
        self.total += net

    @query
    def show(self) -> int:
        return self.total
    #method

class Other(Billing): ...

def make():
    class Local(Billing): ...
    return Local
"""
RULES = """
import functools
import msgspec
FEE = 19
TAX = 7
FEES = {}
FEES["card"] = 101
FEES.update(cash=102)

@functools.singledispatch
def price(value): ...
@price.register(int)
def _(value): return 103
@price.register(str)
def _(value): return 104

class Rate:
    @property
    def value(self): return 105
    @value.setter
    def value(self, new): self.new = 106

try:
    import outlet_optional
except ImportError:
    def fallback(): return 107
if FEE:
    LOW = 1
HIGH = 2
"""
FILES = {
    "billing.py": BILLING,
    "rules.py": RULES,
    "plugins/__init__.py": "__all__ = ['vat']",
    "plugins/vat.py": "from .. import billing\nRATE = 108",
    "lazy/deep/rates.py": "RATE = 109",
    "unused.py": "RATE = 110",
}
QUERY = "@query\n    def get(self) -> int: return 1"


def write(root: Path, edits: dict[str, str] | None = None) -> Path:
    for name, text in FILES.items():
        for old, new in (edits or {}).items():
            text = text.replace(old, new)
        file = root / "outlet" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    return root


@contextmanager
def imported(root: Path | str) -> Iterator[Any]:
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(root)
        try:
            yield importlib.import_module("outlet.billing")
        finally:
            for name in [name for name in sys.modules if name.partition(".")[0] == "outlet"]:
                del sys.modules[name]


def of_class(cls: Any, known: SourceDigests | None = None) -> SourceDigests:
    versions = DeterministicMachine(cls()).declared
    reached_files: dict[str, str] = {}
    fingerprint_of(versions, reached_files=reached_files)
    return source_digests_of(versions, known, reached_files)


def digests(root: Path | str, known: SourceDigests | None = None) -> SourceDigests:
    with imported(root) as module:
        return of_class(module.Billing, known)


@pytest.fixture
def old(tmp_path: Path) -> SourceDigests:
    stored = msgspec.json.encode(digests(write(tmp_path / "old")))
    return msgspec.json.decode(stored, type=SourceDigests)


@pytest.mark.parametrize(
    ("before", "after", "edit"),
    [
        ("+= net", "-= net", "`outlet.billing.Billing.bill` was edited"),
        ("return self.total", "return 0", "`outlet.billing.Billing.show` was edited"),
        ("#method", "def get(self): ...", "`outlet.billing.Billing.get` was added"),
        ("19", "19.0", "`outlet.rules.FEE` was edited"),
        ("TAX = 7", "", "`outlet.rules.TAX` was removed"),
        ("TAX = 7", "TAX = 7\nclass New:\n    x = 1", "`outlet.rules.New` was added"),
        ("101", "0", "`outlet.rules.FEES` was edited"),
        ("102", "0", "`FEES.update(…)` in `outlet.rules` was edited"),
        ("103", "0", "`@price.register` in `outlet.rules` was edited"),
        ("104", "0", "`@price.register` in `outlet.rules` was edited"),
        ("105", "0", "`outlet.rules.Rate.value` was edited"),
        ("106", "0", "`outlet.rules.Rate.value` was edited"),
        ("107", "0", "`outlet.rules.fallback` was edited"),
        ("108", "0", "`outlet.plugins.vat.RATE` was edited"),
        ("109", "0", "`outlet.lazy.deep.rates.RATE` was edited"),
        ("109", "not valid (", "the module `outlet.lazy.deep.rates` was edited"),
        ("import msgspec", "import json", "the imports of `outlet.rules` were edited"),
        ("FEE = 19\nTAX = 7", "TAX = 7\nFEE = 19", "statements in `outlet.rules` were moved"),
        ("HIGH", "    HIGH", "statements in `outlet.rules` were moved"),
    ],
)
def test_an_edit_is_named(old: SourceDigests, tmp_path: Path, before: str, after: str, edit: str) -> None:
    new = digests(write(tmp_path / "new", {before: after}), known=old)
    assert (new.change_from(old), new.edits_from(old)) == (SourceChange.EDITED, [edit])


def test_only_the_imported_modules_of_the_application_count(old: SourceDigests) -> None:
    names = {"", "outlet.rules", "outlet.plugins", "outlet.plugins.vat", "outlet.lazy.deep.rates"}
    assert old.modules.keys() == names


def test_reading_imports_nothing_and_ignores_what_is_imported(old: SourceDigests, tmp_path: Path) -> None:
    with imported(write(tmp_path / "new")) as module:
        assert of_class(module.Other).id
        assert "outlet.lazy" not in sys.modules
        importlib.import_module("outlet.lazy.deep.rates")
        importlib.import_module("outlet.unused")
        assert of_class(module.Billing) == old


def test_the_same_source_may_be_installed_or_zipped(old: SourceDigests, tmp_path: Path) -> None:
    root = write(tmp_path / "site-packages")
    (root / "outlet" / "__init__.py").touch()
    assert digests(shutil.make_archive(str(tmp_path / "app"), "zip", root)) == old
    assert digests(root) == old


@pytest.mark.parametrize(
    "data",
    [
        '"""Text."""\ndef f(a, b,):  # why\n\t"More."\n\tdel (a, b)\n\treturn (u"é" "x", 0x10)\n'.encode(),
        "def f(a, b):\r\n del a, b\r\n return 'éx', 16".encode("utf-8-sig"),
        "# coding: latin-1\ndef f(a, b): del a, b; return 'éx', 16".encode("latin-1"),
    ],
)
def test_layout_comments_and_encoding_are_ignored(data: bytes) -> None:
    assert digest_module(data).digest == digest_module(b"def f(a, b): del a, b; return '\\xe9x', 16").digest


@pytest.mark.filterwarnings("error")
def test_a_digest_is_the_same_in_every_release_and_known_for_older_pythons() -> None:
    source = rf"""{RULES}
TEXT = f"a{{FEE!r:>{{TAX}}}}" "b" f"{{FEE=}}{{TAX:}}{{TAX:.2f}}" "\d\U0001fae8"
LONG = {" + ".join(["1"] * 500)}
async def run(a, /, *b, c=None, **d):
    match a:
        case [None, *_] | {{"k": False}}: return {{**d, 1: lambda: b[1:]}}
"""
    module = digest_module(source.encode())
    assert module.digest == "00e4e4582e2a"
    assert module.before_python_3_15.digest == "a862f74ba926"


@pytest.mark.parametrize("decorator", ["@query", "@query()", "@read"])
def test_an_added_query_shows_in_a_short_form(old: SourceDigests, tmp_path: Path, decorator: str) -> None:
    new = digests(write(tmp_path / "new", {"#method": QUERY.replace("@query", decorator)}))
    assert new.change_from(old.within(160)) is SourceChange.QUERIES_ADDED
    assert old.change_from(new.within(160)) is SourceChange.QUERIES_REMOVED


@pytest.mark.parametrize("edits", [{"19": "21"}, {"return self.total": "return 0"}, {"def get": "def show"}])
def test_an_added_query_hides_no_other_edit(old: SourceDigests, tmp_path: Path, edits: dict[str, str]) -> None:
    new = digests(write(tmp_path / "new", {"#method": QUERY} | edits))
    assert new.change_from(old) is SourceChange.EDITED


def test_an_added_query_may_bring_its_imports(old: SourceDigests, tmp_path: Path) -> None:
    edits = {"#method": f"{QUERY} + floor(1)", "as read": "as read, Refused\nfrom math import floor"}
    new = digests(write(tmp_path / "new", edits))
    assert new.change_from(old) is SourceChange.QUERIES_ADDED

    used_by_command = digests(write(tmp_path / "other", edits | {"import floor": "import floor, ceil as net"}))
    assert used_by_command.change_from(old) is SourceChange.EDITED


@pytest.mark.parametrize("owner", ["Mixin(Replicated)", "Other(Mixin, Billing)"])
def test_a_query_that_overrides_a_method_is_an_edit(tmp_path: Path, owner: str) -> None:
    classes = {"class Other(Billing)": "class Mixin(Replicated): ...\nclass Other(Mixin, Billing)"}
    override = {f"{owner}: ...": f"{owner}:\n    {QUERY.replace('get', 'show')}"}
    with imported(write(tmp_path / "old", classes)) as module:
        old = of_class(module.Other)
    with imported(write(tmp_path / "new", classes | override)) as module:
        new = of_class(module.Other)
    assert new.change_from(old) is old.change_from(new) is SourceChange.EDITED


@pytest.mark.parametrize("then", ["", "del sys.modules['outlet.unused']"])
def test_a_module_that_only_the_analysis_reaches_is_covered(tmp_path: Path, then: str) -> None:
    loading = f"import importlib, sys\nloaded = importlib.import_module('outlet.unused')\n{then}"
    edits = {"+= net": "+= loaded.RATE", "as read": f"as read\n{loading}"}
    old = digests(write(tmp_path / "old", edits))
    new = digests(write(tmp_path / "new", edits | {"110": "0"}))
    assert new.edits_from(old) == ["`outlet.unused.RATE` was edited"]


def test_a_short_form_fits_and_names_no_wrong_edit(old: SourceDigests, tmp_path: Path) -> None:
    new = digests(write(tmp_path / "new", {"19": "21"}))
    edits = set()
    for limit in range(70, 2000, 7):
        short = old.within(limit)
        assert len(msgspec.json.encode(short)) <= limit
        assert short.change_from(old) is SourceChange.SAME
        edits.update(new.edits_from(short), short.edits_from(new))
    assert edits == {"the source was edited", "the module `outlet.rules` was edited", "`outlet.rules.FEE` was edited"}


def test_a_long_list_of_edits_is_shortened() -> None:
    assert listed_edits("abcdefghij") == "a, b, c, d, e, f, g, h, and 2 more"


def test_two_classes_of_one_module_differ(tmp_path: Path) -> None:
    with imported(write(tmp_path)) as module:
        edits = of_class(module.Other).edits_from(of_class(module.Billing))
    assert edits == ["the class `Other` replaces `Billing`"]


def assert_unknown(source: SourceDigests, reason: str) -> None:
    assert source.change_from(source) is SourceChange.UNKNOWN
    assert reason in source.unknown_reason


def test_a_file_that_was_replaced_after_its_import_is_unknown(old: SourceDigests, tmp_path: Path) -> None:
    with imported(write(tmp_path / "new", {"19": "21"})) as module:
        write(tmp_path / "new")
        assert_unknown(of_class(module.Billing, old), "rules.py has changed since it was imported")
        (tmp_path / "new/outlet/rules.py").unlink()
        assert_unknown(of_class(module.Billing, old), "FileNotFoundError")


def test_a_replaced_file_is_unknown_also_if_it_was_imported_after_the_class(tmp_path: Path) -> None:
    with imported(write(tmp_path)) as module:
        file = Path(importlib.import_module("outlet.lazy.deep.rates").__file__)
        imported_at = time.time_ns()
        while file.stat().st_ctime_ns <= imported_at:  # the file system's clock is coarse
            file.write_text("RATE = 0")
        assert_unknown(of_class(module.Billing), "rates.py has changed")


def test_a_script_has_the_same_digests_as_its_module(tmp_path: Path) -> None:
    (tmp_path / "outlet.py").write_text(f"""
from raftify_ffi import Replicated
from {DeterministicMachine.__module__} import DeterministicMachine
from {source_digests_of.__module__} import source_digests_of

class Billing(Replicated):
    total: int = 0

if __name__ == "__main__":
    import outlet
    script, module = (source_digests_of(DeterministicMachine(cls()).declared) for cls in (Billing, outlet.Billing))
    assert script.id and script == module, (script, module)
""")
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(tmp_path)
        try:
            runpy.run_path(str(tmp_path / "outlet.py"), run_name="__main__")
        finally:
            del sys.modules["outlet"]


def test_a_class_that_its_module_does_not_define_is_unknown(tmp_path: Path) -> None:
    with imported(write(tmp_path)) as module:
        assert_unknown(of_class(module.make()), "`Local` is defined in a function")
        earlier = module.Billing
        write(tmp_path, {"+= net": "+= 2 * net"})
        importlib.reload(module)
        assert_unknown(of_class(earlier), "now defines")
        assert of_class(module.Billing).id


def test_a_module_without_source_is_unknown(tmp_path: Path) -> None:
    file = write(tmp_path) / "outlet" / "rules.py"
    py_compile.compile(str(file), f"{file}c")
    file.unlink()
    assert_unknown(digests(tmp_path), "`outlet.rules` has no source file")


#: What release 0.8.0 computes for `FILES`.
ON_PYTHON_3_14 = SourceDigests("2fe49225bded", "53e551a97650", ("a1976204", "b1ae8298", "b3fcf962"))
ON_PYTHON_3_15 = SourceDigests("d35d435699c2", "5e03a88c12bf", ("51807e33", "9e32fd9f", "a1976204"))


def test_the_ids_are_those_of_release_0_8_0_on_the_same_python(old: SourceDigests) -> None:
    assert SourceDigests(old.id, old.without_queries, old.queries) == ON_PYTHON_3_15


@pytest.mark.parametrize("stored", [ON_PYTHON_3_14, ON_PYTHON_3_15])
def test_digests_from_either_python_show_only_real_edits(
    stored: SourceDigests, old: SourceDigests, tmp_path: Path
) -> None:
    with_query = digests(write(tmp_path / "query", {"#method": QUERY}))
    edited = digests(write(tmp_path / "edited", {"19": "21"}))

    assert old.change_from(stored) is stored.change_from(old.within(4096)) is SourceChange.SAME
    assert with_query.change_from(stored) is SourceChange.QUERIES_ADDED
    assert stored.change_from(with_query) is SourceChange.QUERIES_REMOVED
    assert edited.change_from(stored) is stored.change_from(edited) is SourceChange.EDITED


def test_an_edit_that_comes_with_python_3_15_is_named_without_the_imports(old: SourceDigests, tmp_path: Path) -> None:
    stored = old.on_older_python()
    edited = digests(write(tmp_path / "edited", {"19": "21"}))

    assert edited.edits_from(stored) == stored.edits_from(edited) == ["`outlet.rules.FEE` was edited"]


def test_making_an_import_lazy_is_an_edit(old: SourceDigests, tmp_path: Path) -> None:
    edited = digests(write(tmp_path / "edited", {"import msgspec": "lazy import msgspec"}))

    for stored in (old, old.on_older_python()):
        assert edited.edits_from(stored) == ["the imports of `outlet.rules` were edited"]
