"""MkDocs hook: expands the API reference, and fails the build if a public Python name is missing from it."""

import logging
import re
import runpy
from pathlib import Path

import griffe
from mkdocs.config.defaults import MkDocsConfig

ROOT = Path(__file__).resolve().parents[2]
PUBLIC_MODULES = ("raftify_ffi", "raftify_ffi.kit", "raftify_ffi.testing", "raftify_ffi.compat")
BLOCKING_PAGE = ROOT / "docs" / "reference" / "api" / "blocking.md"
GENERATOR = runpy.run_path(str(ROOT / "tools" / "generate_reference.py"))

log = logging.getLogger("mkdocs.hooks.reference")


def directive(entry: re.Match[str]) -> str:
    return f"::: {GENERATOR['import_path'](entry['name'])}\n    options: {entry['options'] or '{}'}\n\n"


def on_page_markdown(markdown: str, **_: object) -> str:
    """Replaces the entries that `make reference` wrote by mkdocstrings' full ones."""
    return re.sub(GENERATOR["ENTRY"], directive, markdown)


def on_post_build(config: MkDocsConfig) -> None:
    handlers = config.plugins["mkdocstrings"].handlers
    package = griffe.load("raftify_ffi", search_paths=[ROOT], allow_inspection=False)
    # These classes have a row in one table instead of an entry.
    blocking_classes = re.findall(r"^\| `(\w+)` \|", BLOCKING_PAGE.read_text(encoding="utf-8"), re.MULTILINE)

    for module_name in PUBLIC_MODULES:
        module = package.modules_collection[module_name]
        for name in module.exports:
            if name in blocking_classes:
                continue
            member = module[name]
            # An object that two modules export needs only one entry.
            if not {member.path, member.canonical_path} & handlers.inventory.keys():
                log.warning(f"{member.path} is not in the reference; add `<!-- api: {member.path} -->` to a page")
