"""The documents' links and make commands exist, and a test runs each block of the README and the tutorial."""

import re
import textwrap
from pathlib import Path

import pytest

from support.locations import ROOT
from support.running.doc_examples import README, TUTORIAL, blocks, directed

DOCUMENTS = [
    README,
    ROOT / "CONTRIBUTING.md",
    ROOT / "CHANGELOG.md",
    *sorted(ROOT.glob("docs/**/*.md")),
    ROOT / "examples" / "README.md",
    *sorted(ROOT.glob("examples/*/README.md")),
]


KNOWN = {
    "save counter.py",
    "output",
    "save total.py",
    "call total.py",
    "inspect total.py",
    "part of sum.c",
    "save kv.py",
    "three processes",
    "inspect the cluster",
    "inspect the log",
    "output after the kill",
    "write without node 1",
    "output after the restart",
    "in a node",
    "in a client",
    "a new command",
    "call the new command",
    "a fourth process",
    "run while the fourth process runs",
}


@pytest.mark.parametrize("page", [README, TUTORIAL], ids=lambda path: path.name)
def test_every_block_is_one_that_these_tests_run(page: Path) -> None:
    for block in blocks(page):
        if block.directive:
            assert block.directive in KNOWN, f"{page.name}:{block.line}: nothing runs {block.directive!r}"
        elif "│" not in block.text:
            # Apart from diagrams, the other blocks are the set-up commands, which the next test checks.
            assert block.language == "sh", f"{page.name}:{block.line}: say in a comment before it how to run this block"


def make_targets(document: Path) -> set[str]:
    """Returns the targets of the Makefile beside the document, or of the one at the top."""
    makefile = next(folder / "Makefile" for folder in document.parents if (folder / "Makefile").exists())
    text = "".join(file.read_text() for file in (makefile, *makefile.parent.glob("tools/make/*.mk")))
    return set(re.findall(r"^(?:\$\(OUT\)/)?([a-z-]+):", text, re.MULTILINE))


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT)))
def test_every_make_command_in_the_documents_exists(document: Path) -> None:
    for block in blocks(document):
        if block.language != "sh":
            continue
        for command in block.text.splitlines():
            for target in re.findall(r"(?:^|&& )make ([a-z-]+)", command):
                assert target in make_targets(document), f"{document.name}:{block.line}: make {target}"


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT)))
def test_every_link_between_the_documents_leads_somewhere(document: Path) -> None:
    for target in re.findall(r"\]\(([^)#]+)(?:#[^)]*)?\)", document.read_text()):
        if not target.startswith(("http:", "https:")):
            assert (document.parent / target).exists(), f"{document.name} links to {target}"


def test_demo_and_test_are_the_commands_shown_first() -> None:
    shown = [line for block in blocks(README) if block.language == "sh" for line in block.text.splitlines()]
    assert [line.partition("#")[0].strip() for line in shown] == ["make demo", "make test"]


def test_the_c_lines_of_the_readme_come_from_the_tested_program() -> None:
    (excerpt,) = directed("part of sum.c")
    assert textwrap.indent(excerpt.text, "  ") in (ROOT / "docs" / "bytes-and-c.md").read_text()


def test_alarm_handlers_keep_the_parameter_name_as_pyright_requires() -> None:
    texts = (path.read_text(encoding="utf-8") for path in DOCUMENTS)
    assert {name for text in texts for name in re.findall(r"def on_alarm\(self, (\w+)", text)} == {"name"}
