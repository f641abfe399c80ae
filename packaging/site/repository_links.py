"""MkDocs hook: makes links to files outside docs/ work on the site, as they do in the repository.

Each linked file becomes a page under `repository/`, and the link is rewritten to that page. Markdown is rendered and its
links are followed too. Source files are shown as code, and a directory as its README or a listing. A link to a missing
file or heading therefore fails the strict build like any other broken link.
"""

import os
import posixpath
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
IMAGE_SUFFIXES = (".gif", ".jpg", ".png", ".svg", ".webp")
NOT_SEARCHED = "---\nsearch:\n  exclude: true\n---\n"
#: Matches a fenced block or a code span, which stay unchanged, or the path of a relative link.
LINK = re.compile(r"^ *```.*?^ *```|`[^`\n]*`|(?<=\]\()(?P<path>[^)#:\s]+)(?=[)#])", re.DOTALL | re.MULTILINE)


def site_path(source: Path) -> str:
    """Returns the path that MkDocs knows a file or directory of the repository by."""
    if source.is_relative_to(DOCS) and source.is_file():
        return source.relative_to(DOCS).as_posix()
    # MkDocs leaves out names that start with a dot.
    path = f"repository/{source.relative_to(ROOT).as_posix()}".replace("/.", "/dot-")
    return path if source.suffix in (".md", *IMAGE_SUFFIXES) else f"{path}.md"


def rewrite_links(source: Path, linked: list[Path]) -> str:
    """Returns a Markdown file with its links pointing into the site. Appends the link targets to `linked`."""

    def rewrite(match: re.Match[str]) -> str:
        if match["path"] is None:
            return match[0]
        target = Path(os.path.normpath(source.parent / match["path"]))
        if not (target.exists() and target.is_relative_to(ROOT)):
            return match[0]  # MkDocs reports it
        if (target / "README.md").is_file():
            target /= "README.md"
        linked.append(target)
        return posixpath.relpath(site_path(target), posixpath.dirname(site_path(source)) or ".")

    return LINK.sub(rewrite, source.read_text(encoding="utf-8"))


def page_content(source: Path, linked: list[Path]) -> str | bytes:
    if source.suffix in IMAGE_SUFFIXES:
        return source.read_bytes()
    if source.suffix == ".md":
        return NOT_SEARCHED + rewrite_links(source, linked)
    if source.is_dir():
        text = "\n".join(sorted(child.name for child in source.iterdir()))
    else:
        text = source.read_text(encoding="utf-8")
    fence = "`" * 8
    return f"{NOT_SEARCHED}# `{source.relative_to(ROOT)}`\n\n{fence}{source.suffix[1:]}\n{text}\n{fence}\n"


def on_files(files: Files, config: MkDocsConfig) -> None:
    linked: list[Path] = []
    for page in files.documentation_pages():
        page.content_string = rewrite_links(DOCS / page.src_uri, linked)
    while linked:
        source = linked.pop()
        if files.get_file_from_path(path := site_path(source)) is None:
            content = page_content(source, linked)
            files.append(File.generated(config, path, content=content, inclusion=InclusionLevel.NOT_IN_NAV))
