"""Each module of the simulator and of the Rust client depends only on the layers below it.

These tests match source text without comments and unit tests, and do not resolve types. They check every path that
starts with `super::`, `crate::sim::` or `crate::client::`, and reject grouped imports of the parent from `crate`.

Many modules of the simulator add methods to `World`, and a call of those needs no import. Such a call is checked if it
is written on `self` or `Self` in an `impl World` block, on `World`, or on a variable named `world` or `w`.

They do not check calls on other receivers, access to fields, trait implementations, or the scenarios in engine/sim/.
Any module may schedule an event that a higher layer handles.
"""

import re

import pytest

from support.locations import ROOT
from support.rust_source import first_names, inherent_impls, module_path, rust_files

FOLDERS = {"sim": ROOT / "engine" / "sim" / "sim", "client": ROOT / "engine" / "src" / "client"}

#: From the bottom up. Modules in one row must not depend on each other.
LAYERS = {
    "sim": [
        ["draws", "fingerprint", "units"],
        ["client_state", "links", "machine", "profile", "session_order"],
        ["files", "history"],
        ["act", "disk", "oracle"],
        ["event", "host"],
        ["world"],
        ["failover", "integrity", "leaders", "releases", "tolerance"],
        ["checks"],
        ["network", "requests", "writing"],
        ["confirming", "sessions"],
        ["replies"],
        ["applying"],
        ["process"],
        ["losses", "stopping"],
        ["faults"],
        ["perform"],
        ["generate"],
        ["event_loop"],
        ["run", "script"],
        ["record"],
        ["shrink"],
    ],
    "client": [
        ["group_start", "members", "timing"],
        ["diagnosis"],
        ["deadlines", "node", "pacer", "send_order"],
        ["cluster", "session_window"],
        ["contact", "prober", "progress"],
        ["call", "search"],
        ["shortcut", "silence", "slow_node", "slow_query"],
        ["single_attempt"],
        ["attempts", "backup"],
        ["repeat", "session"],
        ["request"],
        ["fast_path"],
        ["main_task"],
    ],
}


def heights(parent: str) -> dict[str, int]:
    return {name: height for height, names in enumerate(LAYERS[parent]) for name in names}


def modules(parent: str) -> dict[str, str]:
    """Maps each child module of `parent` to its production code."""
    files = rust_files(FOLDERS[parent])
    return {"::".join(module_path(file)): code for file, code in files.items() if file != "mod.rs"}


def imports(parent: str) -> set[tuple[str, str]]:
    """Pairs each module with the names that it takes from `parent`: sibling modules, or the parent's own items."""
    found = set()
    for module, code in modules(parent).items():
        inline_modules = [block.span() for block in re.finditer(r"(?ms)^(?:pub\S* )?mod \w+ \{$.*?^\}", code)]
        for prefix in re.finditer(rf"\bcrate::(?:{parent}::)?|\b(?:super::)+", code):
            names = set(first_names(code, prefix.end()))
            if prefix[0] == "crate::":
                names &= {parent}
            elif prefix[0] == "super::" and any(start < prefix.start() < end for start, end in inline_modules):
                continue
            found.update((module, name) for name in names - {module})
    return found


@pytest.mark.parametrize("parent", LAYERS)
def test_every_module_has_one_layer(parent):
    assert sorted(modules(parent)) == sorted(name for names in LAYERS[parent] for name in names)


@pytest.mark.parametrize("parent", LAYERS)
def test_a_module_imports_only_from_below(parent):
    height = heights(parent)
    siblings = sorted((module, other) for module, other in imports(parent) if other in height)
    assert siblings
    not_below = [f"{module} imports {other}" for module, other in siblings if height[other] >= height[module]]
    assert not_below == [], "Move the shared item down, or the code that uses it up."


@pytest.mark.parametrize("parent", LAYERS)
def test_no_module_imports_from_its_parent(parent):
    assert {(module, name) for module, name in imports(parent) if name not in heights(parent)} == set()


@pytest.mark.parametrize(("parent", "exceptions"), [("sim", {"World"}), ("client", set())])
def test_no_module_adds_methods_to_the_type_of_another(parent, exceptions):
    """A lower module could call such a method without importing the module that has it."""
    extended = {
        name
        for code in rust_files(FOLDERS[parent]).values()
        for name, _ in inherent_impls(code)
        if not re.search(rf"\b(?:struct|enum) {name}\b", code)
    }
    assert extended == exceptions


def test_a_module_calls_only_its_own_methods_of_world_and_those_from_below():
    height, sources = heights("sim"), modules("sim")
    impls = {
        module: "".join(block for name, block in inherent_impls(code) if name == "World")
        for module, code in sources.items()
    }
    owners = {method: module for module, code in impls.items() for method in re.findall(r"\bfn (\w+)", code)}
    calls = set()
    for module, code in sources.items():
        found = re.findall(r"\bself\s*\.(\w+)(?:\(|::<)|\bSelf::(\w+)", impls[module])
        found += re.findall(r"\b(?:world|w)\s*\.(\w+)(?:\(|::<)|\bWorld::(\w+)", code)
        calls.update((module, by_receiver or by_path) for by_receiver, by_path in found)
    assert {("event_loop", "tick"), ("run", "calm")} <= calls
    not_below = [
        f"{module} calls {method} in {owners[method]}"
        for module, method in sorted(calls)
        if owners.get(method, module) != module and height[owners[method]] >= height[module]
    ]
    assert not_below == [], "Move the method down, or its caller up."
