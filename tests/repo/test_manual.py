"""The manual stays short enough for one evening, and its two indexes lead to every page."""

import re
from pathlib import Path

from support.locations import ROOT

DOCS = ROOT / "docs"
INDEX = DOCS / "index.md"
INTERNALS_INDEX = DOCS / "internals" / "index.md"
LIMITS_INDEX = DOCS / "reference" / "limits.md"
MAX_WORDS = 16_000


def numbered_pages() -> list[tuple[int, str]]:
    items = re.findall(r"^(\d+)\. \[.+?\]\((.+?)\)", INDEX.read_text(), re.MULTILINE)
    return [(int(number), page) for number, page in items]


def words_in(page: Path) -> int:
    return len(page.read_text().split())


def linked_from(index: Path) -> set[Path]:
    return {(index.parent / target).resolve() for target in re.findall(r"\]\(([^)#]+)", index.read_text())}


def test_the_index_numbers_twelve_pages_of_at_most_16000_words() -> None:
    assert [number for number, _ in numbered_pages()] == list(range(1, 13))

    words = {page: words_in(DOCS / page) for _, page in numbered_pages()}
    assert len(words) == 12
    assert sum(words.values()) <= MAX_WORDS, f"cut words, or move a topic to a guide: {words}"


def test_the_site_numbers_the_same_pages() -> None:
    items = re.findall(r"^ +- (\d+)\. .+: (\S+)$", (ROOT / "mkdocs.yml").read_text(), re.MULTILINE)
    assert [(int(number), page) for number, page in items] == numbered_pages()


def test_every_page_is_in_the_index_for_its_readers() -> None:
    internal = {*DOCS.glob("internals/*.md"), *DOCS.glob("contributing/*.md")}
    assert internal - linked_from(INTERNALS_INDEX) == {INTERNALS_INDEX}
    assert internal & linked_from(INDEX) == {INTERNALS_INDEX}

    limits = set(DOCS.glob("reference/limits/*.md"))
    assert limits <= linked_from(LIMITS_INDEX)
    assert set(DOCS.rglob("*.md")) - internal - limits - linked_from(INDEX) == {INDEX}


def test_the_limits_are_shorter_than_the_twelve_pages() -> None:
    manual = sum(words_in(DOCS / page) for _, page in numbered_pages())
    limits = {page.name: words_in(page) for page in [LIMITS_INDEX, *DOCS.glob("reference/limits/*.md")]}
    assert sum(limits.values()) < manual, f"remove a hazard, instead of adding a caveat: {limits}"
