"""The files, types and functions that the pages for contributors name exist."""

import os
import re
from functools import cache
from pathlib import Path

import pytest

from support.locations import ROOT

INTERNALS = ROOT / "docs" / "internals"
PAGES = [ROOT / "CONTRIBUTING.md", *sorted(ROOT.glob("docs/contributing/*.md")), *sorted(INTERNALS.glob("*.md"))]
BUILD_FOLDERS = {".git", ".venv", "__pycache__", "build", "dist", "node_modules", "out", "target"}
SOURCE_SUFFIXES = (".py", ".rs", ".h", ".proto", ".toml", ".mk", ".yml")
#: The pages also name these, which are not in the repository.
OUTSIDE_THE_REPOSITORY = {
    ".partial/",  # a folder of an archive
    "apply_many",  # a rejected design
    "backups/",  # a folder of a node's directory
    "eraftpb.proto",  # a file of raft-rs
    "json_valid",  # a function of SQLite
    "object_store",  # a crate
}

#: The path of a source file or a folder, possibly without its first parts.
PATH = re.compile(r"[\w./-]*\w(?:/|\.(?:py|rs|h|proto|toml|mk|yml|md))")
#: A full path, which is recognisable even in a diagram or a command.
FULL_PATH = re.compile(r"\b(?:raftify_ffi|engine|capi|sqlite|tests|tools)/[\w/]+\.(?:py|rs)\b")
#: `Core::poll` or `Raft.call`.
MEMBER = re.compile(r"([A-Z][a-z]\w*)(?:::|\.)(\w+)")
#: A name with an underscore, or in CamelCase. A single word in one case could be anything.
IDENTIFIER = re.compile(r"\w*_\w+|[A-Z][a-z]\w+")
#: A row of a table of steps: its number, its functions and their file.
STEP = re.compile(r"^\| \d+ \| (`[^|]+`) \| `([^`]+)` \|", re.MULTILINE)


@cache
def repository_files() -> list[str]:
    files = []
    for folder, subfolders, names in os.walk(ROOT):
        subfolders[:] = set(subfolders) - BUILD_FOLDERS
        files += [str(Path(folder, name).relative_to(ROOT)) for name in names]
    return files


@cache
def sources() -> list[str]:
    """Returns each source file without its comment lines, which can be as outdated as a page."""
    paths = [ROOT / file for file in repository_files() if file.endswith((*SOURCE_SUFFIXES, "Makefile"))]
    texts = (path.read_text(encoding="utf-8") for path in paths if not path.samefile(__file__))
    return [re.sub(r"^ *(//|#[: ]).*", "", text, flags=re.MULTILINE) for text in texts]


@cache
def identifiers() -> set[str]:
    return {word for source in sources() for word in re.findall(r"\w+", source)}


def path_exists(path: str) -> bool:
    if path.partition("/")[0] in BUILD_FOLDERS:
        return True
    return any(f"/{path.strip('/')}/" in f"/{file}/" for file in repository_files())


def member_exists(owner: str, member: str) -> bool:
    """Returns whether a file of the type, or of a base class, has a function, field or variant of that name."""
    has_owner = re.compile(rf"\b(class|struct|enum|trait|message|impl\b.*) {owner}\b")
    has_member = re.compile(rf"\b(def|fn) {member}\b|\b{member}(: | = )|^ +{member}(,|\(| {{)", re.MULTILINE)
    code = "\n".join(source for source in sources() if owner in source and has_owner.search(source))
    if has_member.search(code):
        return True

    bases = " ".join(re.findall(rf"^class {owner}\((.+)\):", code, re.MULTILINE))
    return any(member_exists(base, member) for base in set(re.findall(r"\b_?[A-Z]\w+", bases)) - {owner})


def is_missing(name: str) -> bool:
    if PATH.fullmatch(name):
        return not path_exists(name)
    if member := MEMBER.fullmatch(name):
        return not (member_exists(*member.groups()) or path_exists(name))
    return bool(IDENTIFIER.fullmatch(name)) and name not in identifiers()


def missing_names(page: str) -> list[str]:
    prose = re.sub(r"```.*?```", "", page, flags=re.DOTALL)
    names = {span.partition("(")[0].strip("@!") for span in re.findall(r"`([^`]+)`", prose)}
    names.update(FULL_PATH.findall(page))
    return sorted(filter(is_missing, names - OUTSIDE_THE_REPOSITORY))


@pytest.mark.parametrize("page", PAGES, ids=lambda path: path.name)
def test_named_files_and_functions_exist(page):
    missing = missing_names(page.read_text(encoding="utf-8"))
    assert not missing, f"correct {missing} in {page.name}, or add them to OUTSIDE_THE_REPOSITORY"


@pytest.mark.parametrize("name", ["sql/gone.rs", "engine/gone/", "Driver::heard", "Raft.fetchall", "gone_function"])
def test_a_missing_name_is_reported(name):
    assert missing_names(f"`Raft.call()` in `_node/raft.py` uses `{name}`.") == [name]


def test_each_step_names_functions_of_its_file():
    steps = STEP.findall((INTERNALS / "architecture.md").read_text(encoding="utf-8"))
    assert steps
    missing = [
        f"{function} in {file}"
        for functions, file in steps
        for function in re.findall(r"(\w+)`", functions)
        if not re.search(rf"\b(def|fn) {function}\b", (ROOT / file).read_text(encoding="utf-8"))
    ]
    assert missing == [], "update the tables in docs/internals/architecture.md"


def test_the_index_of_rules_lists_each_rule_under_its_section():
    index, *sections = (INTERNALS / "rules.md").read_text(encoding="utf-8").split("\n## ")
    rows = re.findall(r"^\| (.+) \| (\[.+) \|$", index, re.MULTILINE)
    listed = {topic: re.findall(r"\[(.+?)\]", links) for topic, links in rows}
    assert listed == {text.partition("\n")[0]: re.findall(r"^### (.+)", text, re.MULTILINE) for text in sections}
