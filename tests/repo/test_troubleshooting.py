"""Checks that every message quoted on the troubleshooting page still occurs in a string literal of the product."""

import ast
import re
from pathlib import Path

ROOT = next(folder for folder in Path(__file__).resolve().parents if (folder / "pyproject.toml").exists())
PAGE = ROOT / "docs" / "reference" / "troubleshooting.md"


def python_strings(node: ast.AST) -> list[str]:
    """Returns the string literals below `node`, except for docstrings."""
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
        return []
    if isinstance(node, ast.JoinedStr):
        return ["".join(str(part.value) if isinstance(part, ast.Constant) else "{}" for part in node.values)]
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        return [node.value]
    return [text for child in ast.iter_child_nodes(node) for text in python_strings(child)]


def rust_strings(source: str) -> list[str]:
    """Returns the string literals of a Rust file, except for those in comments and in its test module."""
    source = re.split(r"#\[cfg\(test\)\]\s+mod tests \{", source)[0]
    literals = re.findall(r"""//[^\n]*|'\\?"'|"((?:[^"\\]|\\.)*)["]""", source, re.DOTALL)
    return [re.sub(r"\\\n\s*", "", literal) for literal in literals]


def product_strings() -> str:
    """Returns the string literals of the package and the Rust crates, one on each line."""
    strings: list[str] = []
    for path in ROOT.glob("raftify_ffi/**/*.py"):
        strings += python_strings(ast.parse(path.read_text(encoding="utf-8")))
    for path in (path for crate in ("engine", "engine/core", "sqlite") for path in ROOT.glob(f"{crate}/src/**/*.rs")):
        if "test" not in path.relative_to(ROOT).as_posix():
            strings += rust_strings(path.read_text(encoding="utf-8"))
    return "\n".join(strings)


def test_every_quoted_message_occurs_in_the_source() -> None:
    first_cells = re.findall(r"^\| (?!Message \|)(.+?) \|", PAGE.read_text(encoding="utf-8"), re.MULTILINE)
    assert first_cells
    assert [cell for cell in first_cells if not cell.startswith("`")] == []
    quotes = [quote for cell in first_cells for quote in re.findall(r"`(.+?)`", cell)]
    source = product_strings()
    outdated = [quote for quote in quotes if not re.search(".+".join(map(re.escape, quote.split("…"))), source)]
    assert outdated == [], f"update these messages in {PAGE.relative_to(ROOT)}"
