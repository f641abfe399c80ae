"""MkDocs hook: orders pages in the navigation and in search results."""

from collections.abc import Iterator
from pathlib import Path
from posixpath import dirname
from typing import Any

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.pages import Page

#: The weight of a folder's pages in search results, so that the twelve pages come first. The default is 1.
SEARCH_BOOSTS = {
    "": 3,
    "guides": 2,
    "kit": 2,
    "reference": 0.5,
    "reference/limits": 0.5,
    "reference/api": 0.1,
    "internals": 0.2,
    "contributing": 0.2,
}


def listed_pages(section: list[Any]) -> Iterator[tuple[str, list[Any]]]:
    """Yields each page under a section, with the list that contains it."""
    for item in section:
        (target,) = item.values() if isinstance(item, dict) else (item,)
        if isinstance(target, list):
            yield from listed_pages(target)
        else:
            yield target, section


def on_config(config: MkDocsConfig) -> None:
    """Adds each page that `nav` in mkdocs.yml does not list to the end of its folder's section."""
    listed = dict(listed_pages(config.nav))
    sections = {dirname(page): section for page, section in listed.items()}
    for path in sorted(Path(config.docs_dir).rglob("*.md")):
        page = path.relative_to(config.docs_dir).as_posix()
        if page not in listed:
            sections.get(dirname(page), config.nav).append(page)


def on_page_markdown(markdown: str, page: Page, **_: object) -> None:
    page.meta.setdefault("search", {"boost": SEARCH_BOOSTS.get(dirname(page.file.src_uri), 1)})
