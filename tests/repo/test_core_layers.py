"""Each module of the Rust core imports only from the layers below it."""

import re

import pytest

from support.rust_source import end_of_item, module_imports, module_path, rust_files

#: From the bottom up. Modules in one row must not import each other, and there are no exceptions.
LAYERS = [
    ["clock", "rng"],
    ["types"],
    ["local", "log_cache", "own_entries", "result_digest"],
    ["actions", "known_bugs"],
    ["compatibility", "consensus", "log_time"],
    ["apply", "peers"],
    [
        "admission",
        "disk",
        "divergence",
        "graceful_stop",
        "library_format",
        "membership",
        "ranking",
        "repair",
        "replication",
    ],
    ["canary", "requests", "verification"],
    ["machine_versions", "snapshot"],
    ["erasure", "failover", "prepare", "switch"],
    ["core"],
    ["lib"],
]
HEIGHT = {name: height for height, names in enumerate(LAYERS) for name in names}
INHERENT_IMPL = re.compile(r"^ *impl(?:<[^>]*>)? (?:\w+::)*(\w+)(?:<[^>]*>)? \{", re.MULTILINE)


def test_every_module_has_a_layer():
    assert set(module_imports(rust_files())) == set(HEIGHT)


def test_a_module_imports_only_from_below():
    not_below = [
        f"{module} imports {other}"
        for module, imported in module_imports(rust_files()).items()
        for other in sorted(imported)
        if HEIGHT[other] >= HEIGHT[module]
    ]
    assert not_below == [], "Move the shared type down, or return a finding that Core passes on."


def test_no_module_adds_methods_to_the_type_of_another():
    """A lower module could call such a method without importing the module that has it."""
    defined, extended = set(), set()
    for file, code in rust_files().items():
        module = module_path(file)[0]
        defined.update((module, name) for name in re.findall(r"\b(?:struct|enum|type) (\w+)", code))
        extended.update((module, name) for name in INHERENT_IMPL.findall(code))
    assert ("requests", "Requests") in extended
    assert extended - defined == set()


@pytest.mark.parametrize(("file", "name"), [("requests/mod.rs", "Requests"), ("peers/table.rs", "PeerTable")])
def test_shared_tables_keep_their_fields_to_their_own_module(file, name):
    code = rust_files()[file]
    start = code.index(f"struct {name} {{")
    public = r"pub\b" if file.endswith("mod.rs") else r"pub\b(?!\(super\))"
    assert re.findall(rf"\b{public}.*", code[start : end_of_item(code, start)]) == []
