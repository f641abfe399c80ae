"""Each layer of the package imports only from the layers below it."""

import ast
from importlib.util import resolve_name
from pathlib import Path

import pytest

import raftify_ffi

PACKAGE = Path(raftify_ffi.__file__).parent
#: From the bottom up. Names in one row may import each other.
LAYERS = [
    ["_util", "_build_ffi", "_native"],
    ["_errors"],
    ["_legacy"],
    ["_ffi"],
    ["_model"],
    ["_telemetry"],
    ["_bridge"],
    ["_apply"],
    ["_replicated"],
    ["_client"],
    ["_node"],
    ["__init__"],
    ["_sql"],
    ["kit"],
    ["_monitor"],
    ["_run"],
    ["contrib", "dbapi", "testing"],
    ["cli", "compat", "demo"],
]
HEIGHT = {name: height for height, names in enumerate(LAYERS) for name in names}
#: The same for the inside of the kit, except that names in one row must not import each other.
KIT_LAYERS = [
    ["_common"],
    ["_channels", "_counters", "_dicts", "_leases", "_limiters", "_prefixes", "_queues", "_sets"],
    ["_shared"],
    ["_connect"],
    ["_blocking_shared"],
    ["_on"],
    ["__init__"],
]
KIT_HEIGHT = {name: height for height, names in enumerate(KIT_LAYERS) for name in names}


def files_of(path):
    return [*PACKAGE.glob(f"{path}.py"), *PACKAGE.glob(f"{path}/**/*.py")]


def imports_of(file):
    """Yields the package's modules that a file imports, as lists of names. Type-checking imports count too."""
    package = ".".join(file.relative_to(PACKAGE.parent).parts[:-1])
    for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
        if isinstance(node, ast.ImportFrom):
            module = resolve_name("." * node.level + (node.module or ""), package)
            targets = [f"{module}.{alias.name}" for alias in node.names]
        elif isinstance(node, ast.Import):
            targets = [alias.name for alias in node.names]
        else:
            continue
        yield from (target.split(".")[1:] for target in targets if target.startswith("raftify_ffi."))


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


def test_every_module_of_the_kit_has_a_layer():
    found = {file.relative_to(PACKAGE).parts[1].removesuffix(".py") for file in files_of("kit")}
    assert found == set(KIT_HEIGHT)


@pytest.mark.parametrize("layer", sorted(KIT_HEIGHT))
def test_a_layer_of_the_kit_imports_only_from_below(layer):
    not_below = [
        f"{file.relative_to(PACKAGE)} imports {'.'.join(target)}"
        for file in files_of(f"kit/{layer}")
        for target in imports_of(file)
        if target[0] == "kit"
        and (name := target[1] if target[1:] and target[1] in KIT_HEIGHT else "__init__") != layer
        and KIT_HEIGHT[name] >= KIT_HEIGHT[layer]
    ]
    assert not_below == []
