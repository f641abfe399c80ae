"""The steps in architecture.md name functions and files that exist."""

import re

from locations import ROOT

PAGE = (ROOT / "docs/internals/architecture.md").read_text(encoding="utf-8")
#: A row of a table of steps: its number, its functions and their file.
STEP = re.compile(r"^\| \d+ \| (`[^|]+`) \| `([^`]+)` \|", re.MULTILINE)
SOURCE_FILE = re.compile(r"\b(?:raftify_ffi|engine|capi|tests|tools)/[\w/]+\.(?:py|rs)\b")


def test_named_files_exist():
    files = SOURCE_FILE.findall(PAGE)
    assert files
    assert [file for file in files if not (ROOT / file).is_file()] == []


def test_each_step_names_functions_of_its_file():
    steps = STEP.findall(PAGE)
    assert steps
    missing = [
        f"{function} in {file}"
        for functions, file in steps
        for function in re.findall(r"(\w+)`", functions)
        if not re.search(rf"\b(def|fn) {function}\b", (ROOT / file).read_text(encoding="utf-8"))
    ]
    assert missing == [], "update the tables in docs/internals/architecture.md"
