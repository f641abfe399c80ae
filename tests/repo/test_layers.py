"""Each layer of the package imports only from the layers below it."""

import ast
import inspect
import re
from functools import cache
from graphlib import TopologicalSorter
from importlib.util import resolve_name
from pathlib import Path

import pytest

import raftify_ffi
from raftify_ffi._classes.definition.class_rules import ClassKind
from raftify_ffi._ffi.client import NativeClient
from raftify_ffi._ffi.node import NativeNode

PACKAGE = Path(raftify_ffi.__file__).parent
#: What runs replicated classes, from the bottom up.
CLASS_PACKAGES = [
    "_formats",
    "_context",
    "_values",
    "_tables",
    "_classes",
    "_migrations",
    "_machine",
    "_checks",
    "_deterministic",
    "_datastore",
    "_conversion",
    "_new_machine",
    "_admin",
]
#: From the bottom up. Names in one row may import each other.
LAYERS = [
    ["_util", "_build_ffi", "_native"],
    ["_errors"],
    ["_old_data"],
    ["_raftify_py"],
    ["_ffi"],
    ["_model"],
    ["_capacity"],
    ["_telemetry"],
    ["_bridge"],
    ["_apply"],
    *([name] for name in CLASS_PACKAGES),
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
    ["_beside_datastore", "_connect"],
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
CLASSES_LAYERS = [
    ["__init__", "admin_calls"],
    ["definition"],
    ["host", "size", "snapshot", "timed", "versions"],
]
INNER_HEIGHTS = {
    package: {name: height for height, names in enumerate(layers) for name in names}
    for package, layers in (("kit", KIT_LAYERS), ("_sql", SQL_LAYERS), ("_classes", CLASSES_LAYERS))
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


def height_of(names):
    if names[:2] == ["_raftify_py", "node_handle"]:  # it wraps `Raft`, which returns it
        return HEIGHT["_node"]
    if names[:3] == ["kit", "_beside_datastore", "KitMachine"]:  # `new_machine` gives a datastore a factory for it
        return HEIGHT["_new_machine"]
    return HEIGHT.get(names[0], HEIGHT["__init__"])


def names_of(file):
    return list(file.relative_to(PACKAGE).with_suffix("").parts)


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
        if height_of(target) > height_of(names_of(file))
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


def importers_of(package):
    """Returns the layers that import from a package."""
    files = PACKAGE.rglob("*.py")
    return {names_of(file)[0] for file in files if any(target[0] == package for target in imports_of(file))} - {package}


def test_neither_kind_of_class_imports_the_other():
    assert importers_of("_deterministic") == {"_conversion", "_new_machine", "kit", "testing"}
    assert importers_of("_datastore") == {
        "__init__",
        "_admin",
        "_conversion",
        "_new_machine",
        "_node",
        "cli",
        "kit",
        "testing",
    }


def test_only_a_datastore_s_parts_of_a_node_import_it():
    users = [file for file in files_of("_node") if any(target[0] == "_datastore" for target in imports_of(file))]
    assert {file.parent for file in users} == {PACKAGE / "_node/datastore"}


def asks_for_the_kind_of_class(node):
    if isinstance(node, ast.Call) and ast.unparse(node.func) in ("isinstance", "issubclass"):
        return re.search(r"\b(Datastore|Deterministic|Converting)", ast.unparse(node.args[1])) is not None
    return isinstance(node, ast.Attribute) and node.attr in ("is_datastore", *ClassKind.__members__)


def test_only_the_factories_and_the_conversion_ask_for_the_kind_of_a_class():
    users = {
        file.relative_to(PACKAGE).as_posix()
        for file in PACKAGE.rglob("*.py")
        if re.search(rb"(?i)datastore|deterministic|converting", source := file.read_bytes())
        and any(map(asks_for_the_kind_of_class, ast.walk(ast.parse(source))))
    }
    declarations = {"_classes/definition/class_rules.py", "_datastore/rules.py"}
    expected = {"_conversion.py", "_new_machine.py", "_node/driver.py"}
    assert users - declarations == expected, "add a method to ClassRules or Machine, and override it"


def test_the_packages_of_classes_have_no_import_circles():
    paths = [file for package in CLASS_PACKAGES for file in files_of(package)]
    files = {file.relative_to(PACKAGE).with_suffix("").parts: file for file in paths}
    graph = {module: set() for module in files}
    for module, file in files.items():
        for target in imports_of(file):
            parent = tuple(target[:-1])
            graph[module] |= files.keys() & {tuple(target), parent, (*parent, "__init__")}

    assert ("_formats",) in graph["_context", "moment"]
    TopologicalSorter(graph).prepare()  # a CycleError names the files


def is_for_classes(names):
    return names[:2] in (["_node", "classes"], ["_node", "datastore"])


def test_only_the_driver_imports_what_a_node_does_for_a_class():
    users = [
        file.relative_to(PACKAGE).as_posix()
        for file in PACKAGE.rglob("*.py")
        if not is_for_classes(names_of(file)) and any(map(is_for_classes, imports_of(file)))
    ]
    assert users == ["_node/driver.py"]


#: The modules and the names that tell the kinds of stores apart.
KIND_MODULES = ("_apply.byte_store.", "_checks.", "_machine.", "_datastore.", "_deterministic.", "_new_machine.")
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
        if not is_for_classes(names_of(file)) and (found := list(questions_about_the_kind(file)))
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
