"""MkDocs hook: generates the CLI reference, and fails the build if a public Python name is missing from the reference."""

from __future__ import annotations

import logging
import os
import subprocess
from pathlib import Path

import griffe
from mkdocs.config.defaults import MkDocsConfig

ROOT = Path(__file__).resolve().parents[2]
PUBLIC_MODULES = ("raftify_ffi", "raftify_ffi.kit", "raftify_ffi.testing", "raftify_ffi.compat")
CLI_MARKER = "<!-- generated: commands -->"

log = logging.getLogger("mkdocs.hooks.reference")


def on_page_markdown(markdown: str, **_: object) -> str:
    if CLI_MARKER not in markdown:
        return markdown
    # The environment of MkDocs does not have the package.
    python = os.environ.get("RAFTIFY_PYTHON", ROOT / ".venv" / "bin" / "python")
    commands = subprocess.check_output([python, Path(__file__).with_name("cli_reference.py")], encoding="utf-8")
    return markdown.replace(CLI_MARKER, commands)


def on_post_build(config: MkDocsConfig) -> None:
    handlers = config.plugins["mkdocstrings"].handlers
    package = griffe.load("raftify_ffi", search_paths=[ROOT], allow_inspection=False)
    for module_name in PUBLIC_MODULES:
        module = package.modules_collection[module_name]
        for name in module.exports:
            member = module[name]
            # An object that two modules export needs only one entry.
            if not {member.path, member.canonical_path} & handlers.inventory.keys():
                log.warning(f"{member.path} is public but not in the reference; add `::: {member.path}` to a page")
