"""The restart tests know every code block and example that starts a node.

The search is textual. It finds the calls below, but not a command in prose or behind a wrapper.
"""

import re
from collections.abc import Iterator

from support.locations import ROOT
from support.restarts.inventory import ELSEWHERE, RECIPES, SCRIPTS
from support.running.doc_examples import README, blocks

SUFFIXES = {".md", ".py", ".sh", ".c", ".cpp", ".go", ".java", ".js"}
#: The API reference has only signatures and excerpts.
IGNORED = ("docs/reference/api/", "examples/node/node_modules/")
STARTS_A_NODE = re.compile(
    r"""
    Raft\.(build|bootstrap|join_cluster)\w*\(
    | ^\ *(raftify_ffi\.)?run\(
    | raftify_cli\ serve
    | node_start\b
    | raftify::Node
    | \bNode\.start\(
    """,
    re.MULTILINE | re.VERBOSE,
)


def published_code() -> Iterator[tuple[str, str]]:
    """Yields the name and the text of each block and example file."""
    examples = [path for path in ROOT.glob("examples/**/*") if path.suffix in SUFFIXES]
    for path in [README, *ROOT.glob("docs/**/*.md"), *examples]:
        name = str(path.relative_to(ROOT))
        if name.startswith(IGNORED):
            continue

        if path.suffix == ".md":
            for block in blocks(path):
                yield f"{name}: {block.directive or block.line}", block.text
        else:
            yield name, path.read_text()


def restarted_code() -> Iterator[str]:
    for script in SCRIPTS.values():
        yield from script.files.values()
    for recipe in RECIPES.values():
        yield from recipe.files.values()
        yield from recipe.commands
        yield from (join.command for join in recipe.joins)


def is_restarted(code: str) -> bool:
    """Whether the code is part of a restarted file, or each node that it starts is a restarted command."""
    if any(code in text for text in restarted_code()):
        return True

    lines = code.replace("\\\n", "").splitlines()
    return set(filter(STARTS_A_NODE.search, lines)) <= {text.strip() for text in restarted_code()}


def test_every_program_that_starts_a_node_is_in_the_inventory() -> None:
    programs = [(name, code) for name, code in published_code() if STARTS_A_NODE.search(code)]
    others = {name for name, code in programs if not is_restarted(code)}
    assert others == set(ELSEWHERE), "update tests/support/restarts/inventory.py"
