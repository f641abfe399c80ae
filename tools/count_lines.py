"""Prints the product's lines of code by area: `make lines`. Pass a directory to count another checkout.

Tests, comments, docstrings and blank lines do not count, and neither does the generated C header.
"""

import ast
import re
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

#: The source folders. Each subfolder of the first is an area of its own.
PACKAGE, *CRATES = "raftify_ffi", "engine/core/src", "engine/src", "capi/src", "interop/src", "sqlite/src"
RUST_TEST_NAME = re.compile(r"(\w+_)?tests|test_\w+|fuzzing")
RUST_TEST_ATTRIBUTE = re.compile(r"#\[cfg\((test|any\(test, feature = \s*\S*\))\)\]")
RUST_COMMENT_OR_LITERAL = re.compile(
    r"""//[^\n]*|/\*.*?\*/|\bb?r(#*)".*?"\1|"(\\.|[^"\\])*"|'(\\.|[^'\\])\'""", re.DOTALL
)


def end_of_item(code: str, start: int) -> int:
    """Returns the position after the Rust item at `start`, which ends with a block or a semicolon."""
    depth = 0
    for token in re.compile(r"[][(){};]").finditer(code, start):
        depth += (token[0] in "[({") - (token[0] in "])}")
        if depth < 0:  # the item is a field, and this bracket ends its struct
            return token.start()
        if depth == 0 and token[0] in "};":
            return token.end()
    return len(code)


def production_code(source: str) -> str:
    """Returns Rust source without comments and items that only tests compile. Each line of a literal becomes `""`."""
    code = RUST_COMMENT_OR_LITERAL.sub(
        lambda found: "" if found[0].startswith("/") else "\n".join('""' for _ in found[0].split("\n")), source
    )
    while attribute := RUST_TEST_ATTRIBUTE.search(code):
        code = code[: attribute.start()] + code[end_of_item(code, attribute.end()) :]
    return code


def rust_lines(source: str) -> int:
    return sum(1 for line in production_code(source).split("\n") if line.strip())


def python_lines(source: str) -> int:
    docstrings = {
        number
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant) and isinstance(node.value.value, str)
        for number in range(node.lineno, (node.end_lineno or node.lineno) + 1)
    }
    lines = enumerate(map(str.strip, source.split("\n")), start=1)
    return sum(1 for number, line in lines if line and not line.startswith("#") and number not in docstrings)


def counts(root: Path) -> Iterator[tuple[str, int]]:
    """Yields the area and the lines of each source file."""
    for file in (root / PACKAGE).rglob("*.py"):
        if file.name != "_native.py":
            area = Path(*file.relative_to(root).parent.parts[:2])
            yield area.as_posix(), python_lines(file.read_text(encoding="utf-8"))
    for crate in CRATES:
        for file in (root / crate).rglob("*.rs"):
            if not any(map(RUST_TEST_NAME.fullmatch, file.relative_to(root).with_suffix("").parts)):
                yield crate.removesuffix("/src"), rust_lines(file.read_text(encoding="utf-8"))


def main(root: Path) -> None:
    areas: Counter[str] = Counter()
    for area, lines in counts(root):
        areas[area] += lines
    for area, lines in [*areas.most_common(), ("total", areas.total())]:
        print(f"{lines:8,}  {area}")


if __name__ == "__main__":
    main(Path(sys.argv[1]) if sys.argv[1:] else Path(__file__).resolve().parents[1])
