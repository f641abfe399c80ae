"""MkDocs hook: adds each page that `nav` in mkdocs.yml does not list to the end of its folder's section."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from posixpath import dirname
from typing import Any

from mkdocs.config.defaults import MkDocsConfig


def listed_pages(section: list[Any]) -> Iterator[tuple[str, list[Any]]]:
    """Yields each page under a section, with the list that contains it."""
    for item in section:
        (target,) = item.values() if isinstance(item, dict) else (item,)
        if isinstance(target, list):
            yield from listed_pages(target)
        else:
            yield target, section


def on_config(config: MkDocsConfig) -> None:
    listed = dict(listed_pages(config.nav))
    sections = {dirname(page): section for page, section in listed.items()}
    for path in sorted(Path(config.docs_dir).rglob("*.md")):
        page = path.relative_to(config.docs_dir).as_posix()
        if page not in listed:
            sections.get(dirname(page), config.nav).append(page)
