"""Each layer of the package imports only from the layers below it."""

import ast
import inspect
from functools import cache
from graphlib import TopologicalSorter
from importlib.util import resolve_name
from pathlib import Path

import pytest

import raftify_ffi
from raftify_ffi._ffi.client import NativeClient
from raftify_ffi._ffi.node import NativeNode

PACKAGE = Path(raftify_ffi.__file__).parent
#: From the bottom up. Names in one row may import each other.
LAYERS = [
    ["_util", "_build_ffi", "_native"],
    ["_errors"],
    ["_legacy"],
    ["_ffi"],
    ["_model"],
    ["_capacity"],
    ["_telemetry"],
    ["_bridge"],
    ["_apply"],
    ["_replicated"],
    ["_checks"],
    ["_calls"],
    ["_client"],
    ["_node"],
    ["__init__"],
    ["_sql"],
    ["kit"],
    ["_monitor"],
    ["_archive"],
    ["_run"],
    ["testing"],
    ["dbapi"],
    ["contrib"],
    ["_pyinstaller", "cli", "compat", "demo"],
]
HEIGHT = {name: height for height, names in enumerate(LAYERS) for name in names}
#: The same for the inside of three packages, except that names in one row must not import each other.
KIT_LAYERS = [
    ["_common"],
    ["_channels", "_counters", "_dicts", "_leases", "_limiters", "_prefixes", "_queues", "_sets"],
    ["_shared"],
    ["_connect"],
    ["_blocking_shared"],
    ["_on"],
    ["__init__"],
]
SQL_LAYERS = [
    ["__init__", "errors", "flags", "tokens"],
    ["format"],
    ["commands", "syntax"],
    ["controls", "dumps"],
    ["client", "node"],
    ["legacy", "local"],
    ["node_store"],
    ["store"],
]
REPLICATED_LAYERS = [
    ["__init__", "formats", "index_gaps"],
    ["random"],
    ["context"],
    ["restored"],
    ["codec"],
    ["table"],
    ["definition"],
    ["timed", "versions"],
    ["digest", "size", "snapshot"],
    ["machine"],
    ["datastore"],
    ["admin", "inspection"],
]
INNER_HEIGHTS = {
    package: {name: height for height, names in enumerate(layers) for name in names}
    for package, layers in (("kit", KIT_LAYERS), ("_sql", SQL_LAYERS), ("_replicated", REPLICATED_LAYERS))
}


def files_of(path):
    return [*PACKAGE.glob(f"{path}.py"), *PACKAGE.glob(f"{path}/**/*.py")]


@cache
def imports_of(file):
    """Returns what a file imports from the package, as lists of names. Lazy and type-checking imports count too."""
    found = []
    package = ".".join(file.relative_to(PACKAGE.parent).parts[:-1])
    for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
        if isinstance(node, ast.ImportFrom):
            module = resolve_name("." * node.level + (node.module or ""), package)
            targets = [f"{module}.{alias.name}" for alias in node.names]
        elif isinstance(node, ast.Import):
            targets = [alias.name for alias in node.names]
        else:
            continue
        found += [target.split(".")[1:] for target in targets if target.startswith("raftify_ffi.")]
    return found


def test_lazy_imports_count():
    assert ["_node", "raft", "Raft"] in imports_of(PACKAGE / "__init__.py")


def test_every_top_level_module_has_a_layer():
    found = {file.relative_to(PACKAGE).parts[0].removesuffix(".py") for file in PACKAGE.rglob("*.py")}
    assert found == set(HEIGHT)


# The package's `__init__` re-exports `run`, and raftify-py's names from `cli` and `compat`.
@pytest.mark.parametrize("layer", sorted(HEIGHT.keys() - {"__init__"}))
def test_a_layer_imports_only_from_below(layer):
    upward = [
        f"{file.relative_to(PACKAGE)} imports {'.'.join(target)}"
        for file in files_of(layer)
        for target in imports_of(file)
        if HEIGHT.get(target[0], HEIGHT["__init__"]) > HEIGHT[layer]
    ]
    assert upward == []


@pytest.mark.parametrize("package", INNER_HEIGHTS)
def test_every_module_of_a_package_has_a_layer(package):
    found = {file.relative_to(PACKAGE).parts[1].removesuffix(".py") for file in files_of(package)}
    assert found == set(INNER_HEIGHTS[package])


@pytest.mark.parametrize("package", INNER_HEIGHTS)
def test_a_layer_of_a_package_imports_only_from_below(package):
    heights = INNER_HEIGHTS[package]
    not_below = [
        f"{file.relative_to(PACKAGE)} imports {'.'.join(target)}"
        for layer in heights
        for file in files_of(f"{package}/{layer}")
        for target in imports_of(file)
        if target[0] == package
        and (name := target[1] if target[1:] and target[1] in heights else "__init__") != layer
        and heights[name] >= heights[layer]
    ]
    assert not_below == []


def test_a_machine_reaches_the_checks_only_through_its_host():
    assert HEIGHT["_checks"] > HEIGHT["_replicated"]
    assert [file for file in files_of("_replicated") for target in imports_of(file) if target[0] == "_checks"] == []


def test_replicated_and_its_checks_have_no_import_circles():
    paths = [*files_of("_replicated"), *files_of("_checks")]
    files = {file.relative_to(PACKAGE).with_suffix("").parts: file for file in paths}
    graph = {module: set() for module in files}
    for module, file in files.items():
        for target in imports_of(file):
            parent = tuple(target[:-1])
            graph[module] |= files.keys() & {tuple(target), parent, (*parent, "__init__")}

    assert ("_replicated", "formats") in graph["_replicated", "context"]
    TopologicalSorter(graph).prepare()  # a CycleError names the files


def test_only_the_driver_imports_what_a_node_does_for_a_class():
    users = [
        file.relative_to(PACKAGE).as_posix()
        for file in PACKAGE.rglob("*.py")
        if not file.is_relative_to(PACKAGE / "_node/classes")
        and any(target[:2] == ["_node", "classes"] for target in imports_of(file))
    ]
    assert users == ["_node/driver.py"]


#: The modules and the names that tell the kinds of stores apart.
KIND_MODULES = ("_apply.byte_store.", "_checks.", "_replicated.machine.")
KIND_IMPORTS = {"BYTE_STORE", "CLASS_PREFIX", "KIT_STORE", "SQL_STORE", "Replicated", "Timed"}
KIND_ATTRIBUTES = {"is_sql", "machine", "_machine", "original"}


def questions_about_the_kind(file):
    """Yields the imports and the expressions with which a file could tell the kinds of stores apart."""
    for target in imports_of(file):
        name = ".".join(target)
        if f"{name}.".startswith(KIND_MODULES) or target[-1] in KIND_IMPORTS:
            yield name

    for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
        if isinstance(node, ast.Attribute):
            text = ast.unparse(node)
            if node.attr in KIND_ATTRIBUTES or text.endswith("store.kind"):
                yield text


def test_only_the_driver_and_its_parts_know_the_kind_of_a_store():
    questions = {
        file.relative_to(PACKAGE).as_posix(): found
        for file in files_of("_node")
        if not file.is_relative_to(PACKAGE / "_node/classes") and (found := list(questions_about_the_kind(file)))
    }
    assert questions.pop("_node/driver.py")
    assert questions.pop("_node/byte_services.py")
    assert questions == {}, "add a method to StoreServices or NodeCaller, and override it in raftify_ffi/_node/classes"


def is_untyped_access(target):
    """Returns whether an import gives access to cffi's `lib` or `ffi`, from whichever module."""
    if target[:2] == ["_ffi", "library"]:
        return target[-1] not in ("is_development_build", "library_path", "version")
    return target[0] == "_native" or target[-1] in ("lib", "ffi")


def test_only_the_binding_uses_lib_and_ffi():
    users = [
        file.relative_to(PACKAGE).as_posix()
        for file in PACKAGE.rglob("*.py")
        if not file.is_relative_to(PACKAGE / "_ffi") and any(map(is_untyped_access, imports_of(file)))
    ]
    assert users == ["_sql/node/pages/library.py"], "add a typed wrapper to raftify_ffi/_ffi, and call that"


@pytest.mark.parametrize("wrapper", [NativeNode, NativeClient])
def test_wrapper_signatures_do_not_use_any(wrapper):
    """mypy would accept every argument. `binding_types.py` shows that it rejects wrong ones."""
    methods = [method for name, method in inspect.getmembers(wrapper, callable) if not name.startswith("_")]
    assert methods
    assert [method.__name__ for method in methods if "Any" in str(inspect.signature(method))] == []


def test_the_statement_engine_has_one_entry_point_and_needs_no_client():
    users = [
        file.relative_to(PACKAGE).as_posix()
        for file in PACKAGE.rglob("*.py")
        if b"legacy" in file.read_bytes()
        and not file.is_relative_to(PACKAGE / "_sql/legacy")
        and any(target[:2] == ["_sql", "legacy"] for target in imports_of(file))
    ]
    assert users == ["_sql/node_store.py"]
    assert not any(target[:2] == ["_sql", "client"] for file in files_of("_sql/legacy") for target in imports_of(file))
