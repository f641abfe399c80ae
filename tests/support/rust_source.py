"""Reads Rust source, for the tests of its design."""

import re
import runpy
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from support.locations import ROOT

CORE = ROOT / "engine" / "core" / "src"

_COUNTER = runpy.run_path(str(ROOT / "tools" / "count_lines.py"))
RUST_TEST_FILE = _COUNTER["RUST_TEST_NAME"]
end_of_item = _COUNTER["end_of_item"]
production_code = _COUNTER["production_code"]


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
