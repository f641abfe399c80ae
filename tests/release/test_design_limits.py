"""Limits on coupling, and on the use of interpreter internals. Lower a limit when you can, and never raise one."""

import ast
import re
from collections import Counter
from functools import cache
from pathlib import Path

import pytest
from locations import ROOT
from rust_source import CORE, RUST_TEST_FILE, end_of_item, module_imports, production_code, rust_files
from test_layers import HEIGHT, files_of

import raftify_ffi
from raftify_ffi._replicated.methods import Method
from raftify_ffi._replicated.replicated import interface_of, layout_of
from raftify_ffi.kit import SharedState

MAX_CORE_METHODS = 141

MAX_FILES_EXTENDING_CORE = 0

MAX_MUTUAL_CORE_IMPORTS = 0

MAX_FILES_USING_RAW_NODE = 1

MAX_KIT_NAMES_BELOW_THE_KIT = 25

MAX_PRIVATE_ATTRIBUTE_USES = 206

#: The modules that may use each kind of interpreter internals.
MODULES_USING = {
    "ctypes": [
        "_util/allocator.py",
        "_util/collector.py",
        "_sql/legacy/budget.py",
        "testing/_clock.py",
    ],
    "gc": [
        "_replicated/codec/validation.py",
        "_replicated/snapshot/columns.py",
        "_util/collector.py",
        "testing/_clock.py",
    ],
    "frames": [
        "_replicated/codec/hints.py",
        "kit/_leases/blocking.py",
        "kit/_queues/consumer.py",
        "testing/_trace.py",
    ],
}

PACKAGE = Path(raftify_ffi.__file__).parent

NAMED_TUPLE_MEMBERS = {"_asdict", "_field_defaults", "_fields", "_make", "_replace"}
#: The functions and attributes that return frames, or pass them to a callback.
FRAME_ACCESS = re.compile(
    r"_getframe|_current_frames|currentframe|get(inner|outer)frames|set(trace|profile)|walk_(stack|tb)|get_stack"
    r"|(ag|cr|gi|tb)_frame|f_(back|code|globals|locals)"
)
#: Members of the kit whose names other code uses with another meaning.
AMBIGUOUS_KIT_MEMBERS = {"changed_at", "put_all", "take_all"}
KIT_WORD = re.compile(r"(^|_)(kit|KIT)(_|$)|Kit(?![a-z])")
LIBRARY_FORMAT = re.compile(r"(\b|_)format(\.active|'\]|\['active'\])?$")


def core_methods(code: str) -> list[str]:
    blocks = re.finditer(r"^\s*impl\b(<.*>)? (.+ for )?(\w+::)*Core\b", code, re.MULTILINE)
    bodies = (code[block.end() : end_of_item(code, block.end())] for block in blocks)
    return [name for body in bodies for name in re.findall(r"\bfn (\w+)", body)]


def uses_raw_node(code: str) -> bool:
    return re.search(r"\bRawNode\b|\.raw\b|\braw\s*\.raft\b", code) is not None


def private_attribute_uses(tree: ast.AST) -> list[str]:
    return [
        node.attr
        for node in ast.walk(tree)
        if isinstance(node, ast.Attribute)
        and node.attr.startswith("_")
        and not (node.attr.startswith("__") and node.attr.endswith("__"))
        and node.attr not in NAMED_TUPLE_MEMBERS
        and ast.unparse(node.value) not in {"self", "cls", "super()"}
    ]


def internals_used(tree: ast.AST) -> set[str]:
    modules, names = set(), set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            modules.update(alias.name.partition(".")[0] for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.level == 0:
            modules.add(node.module.partition(".")[0])
            names.update(alias.name for alias in node.names)
        elif isinstance(node, ast.Attribute):
            names.add(node.attr)
    return modules & {"ctypes", "gc"} | ({"frames"} if any(map(FRAME_ACCESS.fullmatch, names)) else set())


def is_number(node: ast.expr) -> bool:
    """Returns whether an expression is an integer literal, or a collection or range of them."""
    match node:
        case ast.Tuple(items) | ast.List(items) | ast.Set(items) | ast.Call(ast.Name("range"), items):
            return any(map(is_number, items))
    return isinstance(node, ast.Constant) and type(node.value) is int


def bare_format_comparisons(tree: ast.AST) -> list[str]:
    """Returns the comparisons of a library format with a number instead of a named constant."""
    return [
        ast.unparse(node)
        for node in ast.walk(tree)
        if isinstance(node, ast.Compare)
        and any(map(is_number, operands := [node.left, *node.comparators]))
        and any(LIBRARY_FORMAT.search(ast.unparse(operand)) for operand in operands)
    ]


@pytest.fixture(scope="module")
def python_files() -> dict[str, tuple[list[str], set[str]]]:
    """Maps each module of the package to the private attributes and the interpreter internals that it uses."""
    trees = ((file, ast.parse(file.read_bytes())) for file in sorted(PACKAGE.rglob("*.py")))
    return {
        file.relative_to(PACKAGE).as_posix(): (private_attribute_uses(tree), internals_used(tree))
        for file, tree in trees
    }


@cache
def kit_vocabulary() -> tuple[set[str], set[str], set[str]]:
    """Returns the names of the kit's classes, of their fields, commands and queries, and of the commands' arguments."""
    interface = interface_of(SharedState)
    classes = [SharedState, *(part.cls for name, part in interface.parts.items() if "." not in name)]
    members = {name for cls in classes for name in layout_of(cls).attributes}
    members |= {name for cls in classes for name, value in vars(cls).items() if isinstance(value, Method)}
    arguments = {name for signature in interface.part_commands.values() for name in signature.kinds}
    return {cls.__name__ for cls in classes}, members - {*dir(raftify_ffi.Timed), *AMBIGUOUS_KIT_MEMBERS}, arguments


def kit_names(tree: ast.AST) -> list[str]:
    """Returns the names of the kit in identifiers and strings. Comments and docstrings do not count.

    Ordinary words are ambiguous. So a member counts only if its name has several words, a class with a one-word name
    only in a string, and arguments only as the fields of a Struct that has no others, which is there to decode them.
    """
    classes, members, arguments = kit_vocabulary()
    anywhere = {name for name in classes | members if re.search("[a-z][_A-Z]", name)}
    found, docstrings = [], set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            docstrings.add(node.value)
        for text in () if node in docstrings else (one for one in vars(node).values() if type(one) is str):
            known = anywhere | classes if isinstance(node, ast.Constant) else anywhere
            found += [word for word in re.findall(r"\w+", text) if word in known or KIT_WORD.search(word)]
        if isinstance(node, ast.ClassDef) and any(ast.unparse(base).endswith("Struct") for base in node.bases):
            fields = [ast.unparse(line.target) for line in node.body if isinstance(line, ast.AnnAssign)]
            found += fields if len(fields) > 1 and arguments.issuperset(fields) else []
    return found


def by_file(names: dict[str, list[str]]) -> str:
    """Formats a line for each file, starting with the file that has the most names."""
    counts = Counter({file: len(found) for file, found in names.items() if found})
    return "\n".join(f"{count:4} {file}: {', '.join(sorted(set(names[file])))}" for file, count in counts.most_common())


def test_core_gains_no_methods():
    methods = {file: core_methods(code) for file, code in rust_files().items()}
    count = sum(map(len, methods.values()))
    assert 0 < count <= MAX_CORE_METHODS, (
        f"Core has {count} methods, and the limit is {MAX_CORE_METHODS}. Put a new method on the type that owns its "
        f"state, and pass it only what it needs.\n{by_file(methods)}"
    )


def test_methods_of_core_stay_in_its_folder():
    files = [file for file, code in rust_files().items() if core_methods(code) and not file.startswith("core/")]
    assert len(files) <= MAX_FILES_EXTENDING_CORE, f"Move the `impl Core` blocks of {files} to the folder core/."


def test_no_more_modules_of_the_core_import_each_other():
    imports = module_imports(rust_files())
    pairs = sorted((one, other) for one in imports for other in imports[one] if one < other and one in imports[other])
    assert len(pairs) <= MAX_MUTUAL_CORE_IMPORTS, (
        f"{len(pairs)} pairs of modules import each other, and the limit is {MAX_MUTUAL_CORE_IMPORTS}. Move the shared "
        f"type down, or let the lower module return what Core must pass on: {pairs}"
    )


def test_no_more_files_use_the_raft_rs_node():
    files = [file for file, code in rust_files().items() if uses_raw_node(code)]
    assert 0 < len(files) <= MAX_FILES_USING_RAW_NODE, (
        f"{len(files)} files use raft-rs's RawNode, and the limit is {MAX_FILES_USING_RAW_NODE}. Add a named method "
        f"to Consensus, and call that instead: {', '.join(files)}"
    )


def test_features_get_neither_the_core_nor_a_mutable_local():
    files = [file for file, code in rust_files().items() if re.search(r"&\s*(mut\s+)?Core\b|&\s*mut\s+Local\b", code)]
    assert files == [], "Pass a feature only the parts that it needs, and let it return what Core must do."


def test_few_rust_files_know_each_admin_command():
    folders = [CORE, ROOT / "engine" / "src", ROOT / "capi" / "src", ROOT / "interop" / "src"]
    files = (file for folder in folders for file in folder.rglob("*.rs") if not RUST_TEST_FILE.fullmatch(file.stem))
    sources = {file.relative_to(ROOT).as_posix(): file.read_text(encoding="utf-8") for file in files}
    assert {name for name, code in sources.items() if "SetQuota" in code and "SetQuota" in production_code(code)} == {
        "capi/src/admin.rs",
        "engine/core/src/core/admin.rs",
        "engine/core/src/types/entry_kind.rs",
        "engine/src/transport/rpc/codec.rs",
    }, "Give AdminCommand or EntryKind a method, instead of matching one admin command elsewhere."


@pytest.mark.xdist_group("design_limits")
def test_uses_of_other_objects_private_attributes_do_not_increase(python_files):
    uses = {file: attributes for file, (attributes, _) in python_files.items()}
    count = sum(map(len, uses.values()))
    assert count <= MAX_PRIVATE_ATTRIBUTE_USES, (
        f"The package uses another object's private attribute {count} times, and the limit is "
        f"{MAX_PRIVATE_ATTRIBUTE_USES}. Move the code to the attribute's class, or pass in the value.\n{by_file(uses)}"
    )


@pytest.mark.xdist_group("design_limits")
@pytest.mark.parametrize("kind", MODULES_USING)
def test_only_the_listed_modules_use_interpreter_internals(python_files, kind):
    found = {file for file, (_, internals) in python_files.items() if kind in internals}
    listed = set(MODULES_USING[kind])
    assert found <= listed, (
        f"{sorted(found - listed)} must not use {kind}. Use ordinary Python instead. If you moved a listed module, "
        "update MODULES_USING."
    )
    assert listed <= found, f"{sorted(listed - found)} no longer use {kind}. Remove them from MODULES_USING."


def test_the_layers_below_the_kit_gain_no_names_of_it():
    files = (file for layer, height in HEIGHT.items() if height < HEIGHT["kit"] for file in files_of(layer))
    names = {file.relative_to(PACKAGE).as_posix(): kit_names(ast.parse(file.read_bytes())) for file in files}
    count = sum(map(len, names.values()))
    assert count <= MAX_KIT_NAMES_BELOW_THE_KIT, (
        f"The layers below the kit name it {count} times, and the limit is {MAX_KIT_NAMES_BELOW_THE_KIT}. Let the kit "
        f"declare what they need to know, through an interface that they define.\n{by_file(names)}"
    )


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ('module.startswith("raftify_ffi.kit.")', ["kit"]),
        ("from .kit_growth import KIT_STORE as is_kit", ["KIT_STORE", "is_kit", "kit_growth"]),
        ("class KitStore: ...", ["KitStore"]),
        ('f"{prefix}SharedState has no Dicts"', ["Dicts", "SharedState"]),
        ('part.evict_cached_keys(hasattr(part, "_throttled_timers"))', ["_throttled_timers", "evict_cached_keys"]),
        ("class Arguments(msgspec.Struct):\n    queue: str\n    ttls: Raw", ["queue", "ttls"]),
        ("class Header(msgspec.Struct):\n    name: str\n    checksum: int", []),
        ('"""Used by the kit."""\nLimits(toolkit, Kitchen).take(Timed.pass_time)  # kit', []),
    ],
)
def test_names_of_the_kit_are_recognised(source, expected):
    assert sorted(kit_names(ast.parse(source))) == expected


def test_library_formats_are_compared_only_with_named_constants():
    sources = {file.relative_to(PACKAGE).as_posix(): file.read_bytes() for file in sorted(PACKAGE.rglob("*.py"))}
    found = {file: bare_format_comparisons(ast.parse(code)) for file, code in sources.items() if b"format" in code}
    assert not any(found.values()), (
        f"Name the behaviour in _replicated/formats.py, and compare the format with that constant.\n{by_file(found)}"
    )


@pytest.mark.parametrize(
    ("source", "is_bare"),
    [
        ("self.raft._format >= 2", True),
        ("1 < applied.format", True),
        ("format in (1, 2)", True),
        ("status.format.active == 1", True),
        ('header["format"] != 1', True),
        ("self.raft._format >= JOB_TABLE_FORMAT", False),
        ("format is None or version > 1", False),
    ],
)
def test_bare_format_comparisons_are_recognised(source, is_bare):
    assert bool(bare_format_comparisons(ast.parse(source))) is is_bare


def test_core_methods_are_counted_outside_comments_literals_and_tests():
    source = """
impl Core {
    /// Unlike fn in_comment() }
    pub(crate) fn first<'a>(&'a self, bytes: [u8; 4]) { log("} fn in_string \\" {", '}', r#"" }"#); }
    #[cfg(test)]
    fn only_in_tests(&self, bytes: [u8; 4]) { if true {} }
    const fn second(callback: fn(u8)) {}
}
impl CoreConfig { fn of_another_type() {} }
impl From<Core> for Status { fn from(core: Core) {} }
#[cfg(test)]
mod more_tests;
impl Drop for crate::Core { fn drop(&mut self) {} }
#[cfg(any(test, feature = "fuzzing"))]
mod tests {
    impl Core { fn helper() {} }
}
"""
    assert core_methods(production_code(source)) == ["first", "second", "drop"]


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("self.raw.raft.term", True),
        ("self\n    .raw\n    .tick()", True),
        ("raw.raft.term", True),
        ("use raft::RawNode;", True),
        ("let raw = entry.raw_bytes(); // not self.raw.raft", False),
        ("#[cfg(test)]\nmod tests { fn term() { core.raw.raft.term } }", False),
    ],
)
def test_uses_of_the_raft_rs_node_are_recognised(source, expected):
    assert uses_raw_node(production_code(source)) is expected


@pytest.mark.parametrize(
    ("file", "source", "expected"),
    [
        ("apply/batch.rs", "use crate::peers::table::PeerTable;", {"peers"}),
        (
            "apply/batch.rs",
            "pub(crate) use crate::{peers::{self, table::{A, B}},\n clock as time};",
            {"peers", "clock"},
        ),
        ("apply/batch.rs", "fn now() -> u64 { crate::clock::now() }", {"clock"}),
        ("apply/batch.rs", "use super::peers::Local; use super::{clock, Pipeline};", set()),
        ("apply/batch.rs", "use super::super::peers::Rival;", {"peers"}),
        ("apply/mod.rs", "use super::{clock, peers::Rival};", {"clock", "peers"}),
        ("apply.rs", "type Time = super::clock::Micros;", {"clock"}),
        ("apply.rs", "use crate::{Micros, Table};", {"clock", "peers"}),
        ("apply.rs", "use crate::FOUNDING_INDEX;", {"lib"}),
        ("apply.rs", "use crate::*;", {"lib"}),
        ("apply.rs", "use crate::apply::Batch; use raft::peers; /// [`crate::clock`]", set()),
        ("apply.rs", "#[cfg(test)]\nmod tests { use crate::peers::Rival; }", set()),
    ],
)
def test_imports_between_rust_modules_are_recognised(file, source, expected):
    root = "pub use clock::Micros; pub use crate::peers::table::{PeerTable as Table, Rival};"
    files = {"lib.rs": root, "clock.rs": "", "peers/mod.rs": "", file: production_code(source)}
    assert module_imports(files)["apply"] == expected


def test_only_private_attributes_of_other_objects_are_counted():
    own = "self._a, cls._b, super()._c, other.public, other.__class__, row._replace(), 'other._d'"
    assert private_attribute_uses(ast.parse(own)) == []
    foreign = "other._a = self._node._b(make().__c)"
    assert sorted(private_attribute_uses(ast.parse(foreign))) == ["__c", "_a", "_b"]


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("def trim():\n    import ctypes.util", {"ctypes"}),
        ("import gc as collector, ctypes", {"ctypes", "gc"}),
        ("from gc import collect", {"gc"}),
        ("sys._getframe(1)", {"frames"}),
        ("from inspect import currentframe", {"frames"}),
        ("error.__traceback__.tb_frame", {"frames"}),
        ("from .gc import x; from types import FrameType; ffi.gc(pointer, free)", set()),
    ],
)
def test_interpreter_internals_are_recognised(source, expected):
    assert internals_used(ast.parse(source)) == expected
