"""Reads Rust source, for the tests of its design."""

import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from support.locations import ROOT

CORE = ROOT / "engine" / "core" / "src"

RUST_TEST_FILE = re.compile(r"(\w+_)?tests|test_\w+|fuzzing")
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


@cache
def rust_files(folder: Path = CORE) -> dict[str, str]:
    """Maps each file under `folder` to its production code."""
    files = (file for file in sorted(folder.rglob("*.rs")) if not RUST_TEST_FILE.fullmatch(file.stem))
    return {file.relative_to(folder).as_posix(): production_code(file.read_text(encoding="utf-8")) for file in files}


def module_path(file: str) -> list[str]:
    return [name for name in file.removesuffix(".rs").split("/") if name != "mod"]


def first_names(code: str, start: int) -> Iterator[str]:
    """Yields the first name of the path at `start`, or of each path in the braces there."""
    if code[start] != "{":
        yield re.compile(r"\w+|\*").match(code, start)[0]
        return
    paths = code[start + 1 : end_of_item(code, start) - 1]
    while "{" in paths:
        paths = re.sub(r"\{[^{}]*\}", "", paths)
    yield from re.findall(r"(?:^|,)\s*(\w+|\*)", paths)


def inherent_impls(code: str) -> Iterator[tuple[str, str]]:
    """Yields the type name and the body of each `impl` block that implements no trait."""
    for header in re.finditer(r"(?m)^ *impl(?!.* for )(?:<.*?>)? (?:\w+::)*(\w+)[^{;]*", code):
        yield header[1], code[header.end() : end_of_item(code, header.end())]


def module_imports(files: dict[str, str]) -> dict[str, set[str]]:
    """Maps each top-level module of a crate to the others that it names in a path.

    A name that lib.rs imports counts for the module that it comes from, and its other names count for `lib`.
    """
    imports = {module_path(file)[0]: set() for file in files}
    origins = {
        name: module
        for module, paths in re.findall(r"\buse (?:crate::|self::)?(\w+)::([^;]*);", files["lib.rs"])
        for name in re.findall(r"(\w+)\s*(?:[,}]|$)", paths)
    } | {module: module for module in imports}
    for file, code in files.items():
        path = module_path(file)
        for prefix in re.finditer(r"\bcrate::|\b(?:super::)+", code):
            if prefix[0] == "crate::" or prefix[0].count("super") >= len(path):
                imports[path[0]].update(origins.get(name, "lib") for name in first_names(code, prefix.end()))
    return {module: imported - {module} for module, imported in imports.items() if module != "lib"} | {"lib": set()}
