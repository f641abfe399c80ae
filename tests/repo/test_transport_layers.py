"""Each folder of the Rust transport imports only from the layers below it, and no files import each other in a circle.

These tests match source text without comments and unit tests. They check every path that starts with `super::` or
`crate::transport::`.
"""

import re
from graphlib import TopologicalSorter

from support.locations import ROOT
from support.rust_source import first_names, inherent_impls, module_path, rust_files

#: From the bottom up. Folders in one row must not import each other.
LAYERS = [["protocol"], ["types"], ["tls"], ["connection"], ["state"], ["peer", "rpc"], ["server"]]
HEIGHT = {name: height for height, names in enumerate(LAYERS) for name in names}


def modules():
    """Maps the path of each module to its code. `Transport` itself and the fuzz checks are above all layers."""
    files = rust_files(ROOT / "engine" / "src" / "transport")
    return {tuple(module_path(file)): code for file, code in files.items() if file not in ("mod.rs", "fuzzing.rs")}


def imports():
    """Maps each module to the modules that it imports. An item of the transport's `mod.rs` gives the empty path."""
    sources = modules()
    found = {module: set() for module in sources}
    for module, code in sources.items():
        for prefix in re.finditer(r"\b(?:crate::transport::|(?P<up>(?:super::)+))(?P<down>(?:\w+::)*)", code):
            start = module[: -prefix["up"].count("super")] if prefix["up"] else ()
            for name in first_names(code, prefix.end()):
                path = (*start, *re.findall(r"\w+", prefix["down"]), name)
                while path and path not in sources:
                    path = path[:-1]
                found[module].add(path)
    return found


def test_every_module_has_a_layer():
    assert {module[0] for module in modules()} == set(HEIGHT)


def test_a_layer_imports_only_from_below():
    def is_allowed(module, other):
        return bool(other) and (other[0] == module[0] or HEIGHT[other[0]] < HEIGHT[module[0]])

    pairs = [(module, other) for module, imported in imports().items() for other in sorted(imported)]
    assert (("server", "service"), ("peer", "receive")) in pairs
    assert [pair for pair in pairs if not is_allowed(*pair)] == [], "Move the shared item down, or its user up."


def test_no_files_import_each_other_in_a_circle():
    order = list(TopologicalSorter(imports()).static_order())  # a CycleError names the files
    assert order.index(("server", "service")) < order.index(("server", "listen"))


def test_no_module_adds_methods_to_the_type_of_another():
    """A lower module could call such a method without importing the module that has it."""
    for module, code in modules().items():
        for name, _ in inherent_impls(code):
            assert re.search(rf"\b(?:struct|enum) {name}\b", code), f"{module} extends {name}"
