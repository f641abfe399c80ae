"""Hashes of what a class's commands do, to detect changed bodies (S29, changed code).

A command's hash covers its body and the application's code that it reaches by name: methods, functions, classes and
constants. It does not cover the standard library, installed packages other than the class's own, or this library, whose
changes are tied to library formats.

The hash of the syntax tree ignores layout, comments, docstrings, annotations and the names of local variables, functions
and classes, and can be compared across Python versions (`python_quirks.py`). The hash of the bytecode is the fallback
for code without source, and can only be compared within one Python version.
"""

from __future__ import annotations

import ast
import dataclasses
import dis
import enum
import functools
import hashlib
import inspect
import linecache
import sys
import sysconfig
import types
import typing
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final

import msgspec

from ..methods import Command, Method
from ..replicated import Interface, layout_of
from .python_quirks import ALL_QUIRKS, OWN_QUIRKS, Quirks
from .upgrades import has_upgrade

_PACKAGE: Final = __name__.partition(".")[0]
_PYTHON: Final = sys.implementation.cache_tag or ""
_MISSING: Final[Any] = object()
#: The fields of syntax nodes that do not affect behaviour.
_IGNORED_FIELDS: Final = frozenset(("ctx", "kind", "type_comment", "type_params", "annotation", "returns", "simple"))
#: Instructions that depend on the layout of the source.
_IGNORED_INSTRUCTIONS: Final = ("NOP", "EXTENDED_ARG", "NOT_TAKEN", "JUMP", "RESUME")
#: Methods that only present an object, or that Python generates.
_IGNORED_METHODS: Final = ("__repr__", "__annotate__", "__annotate_func__", "__init_subclass__")


class Body(msgspec.Struct, frozen=True, array_like=True):
    """The hashes of one command."""

    #: Empty if some of the source is unavailable.
    source: str
    bytecode: str
    #: The newest class version whose additions the command uses, or that it declares with `changed=`.
    uses: int = 0
    #: The value of `source` for each of `ALL_QUIRKS`. Empty if they are all the same, and in release 0.2.0.
    variants: tuple[str, ...] = ()

    def has_same_source(self, other: Body) -> bool:
        if self.variants and other.variants:
            return self.variants == other.variants
        return self.source in (other.source, *other.variants) or other.source in self.variants


class Fingerprint(msgspec.Struct, frozen=True, array_like=True):
    """The commands of all versions that an application supports."""

    python: str
    #: The oldest and newest version of each class, with its commands.
    classes: list[tuple[int, int, dict[str, Body]]]

    def changes(self, other: Fingerprint, version: int) -> dict[str, bool]:
        """Returns the commands that differ in this version. Each maps to whether the difference is expected, because
        one side has adapted the command to a later version that the other side does not have.
        """
        mine, theirs = self._bodies(version), other._bodies(version)
        newest = min(self.classes[-1][1], other.classes[-1][1]) if mine and theirs else 0
        found = {}
        for name in sorted(mine.keys() & theirs.keys()):
            one, its = mine[name], theirs[name]
            if one.source and its.source:
                differs = not one.has_same_source(its)
            else:
                differs = self.python == other.python and one.bytecode != its.bytecode
            if differs:
                found[name] = max(one.uses, its.uses) > newest
        return found

    def within(self, max_bytes: int) -> Fingerprint:
        """Returns a fingerprint whose JSON has at most this length. Commands that do not fit share one entry."""
        fingerprint, kept = self, max((len(bodies) for _, _, bodies in self.classes), default=0)
        while len(msgspec.json.encode(fingerprint)) > max_bytes and kept:
            kept = kept * 7 // 8
            fingerprint = Fingerprint(self.python, [(*one[:2], _merged(one[2], kept)) for one in self.classes])
        return fingerprint

    def _bodies(self, version: int) -> dict[str, Body]:
        return next((bodies for oldest, newest, bodies in self.classes if oldest <= version <= newest), {})


def _merged(bodies: dict[str, Body], kept: int) -> dict[str, Body]:
    """Merges all but the first commands. Only nodes that have merged the same names compare the result."""
    names = sorted(bodies)
    if not (rest := [bodies[name] for name in names[kept:]]):
        return bodies
    source = _hash([one.source for one in rest]) if all(one.source for one in rest) else ""
    columns = zip(*(one.variants or (one.source,) * len(ALL_QUIRKS) for one in rest))
    variants = _if_distinct(_hash(list(column)) for column in columns) if source else ()
    merged = Body(source, _hash([one.bytecode for one in rest]), max(one.uses for one in rest), variants)
    label = f"one of the {len(rest)} commands from {names[kept][:50]} on ({_hash(names[kept:])[:6]})"
    return {**{name: bodies[name] for name in names[:kept]}, label: merged}


def _if_distinct(hashes: Iterable[str]) -> tuple[str, ...]:
    variants = tuple(hashes)
    return variants if len(set(variants)) > 1 else ()


def command_name(kind: str, name: str) -> str:
    """Returns the name under which a command of this class or part is compared."""
    return f"{kind}.{name}"


def fingerprint_of(interfaces: dict[int, Interface]) -> Fingerprint:
    classes = []
    for cls in dict.fromkeys(one.cls for one in interfaces.values()):
        versions = [version for version, one in interfaces.items() if one.cls is cls]
        if bodies := _Application(interfaces[max(versions)]).bodies():
            classes.append((min(versions), max(versions), bodies))
    return Fingerprint(_PYTHON, classes)


class _Application:
    """The application's classes that make up one state."""

    def __init__(self, interface: Interface) -> None:
        self._interface = interface
        self._owners = {interface.cls: interface.name} | {one.cls: one.kind for one in interface.parts.values()}
        self._packages = {base.__module__.partition(".")[0] for cls in self._owners for base in cls.__mro__}
        kinds = [field.own for field in interface.fields.values()]
        for signature in (interface.commands | interface.part_commands).values():
            kinds += signature.kinds.values()
        #: The classes whose methods a command may call on any object.
        self.classes = list(self._owners)[1:]
        for kind in kinds:
            self._collect(kind.annotation)
        #: The version that added each field, by name.
        self.added = {one.attribute: one.version for kind in kinds for one in kind.additions}
        self.added_keys = {one.name: one.version for kind in kinds for one in kind.additions if not one.complete}
        for cls in self._owners:
            self.added |= {name: one.version for name, one in layout_of(cls).marked.items()}

    def _collect(self, annotation: Any) -> None:
        cls = typing.get_origin(annotation) or annotation
        inner = list(typing.get_args(annotation))
        if isinstance(cls, type) and cls not in self.classes and self.owns(cls.__module__):
            self.classes.append(cls)
            with suppress(Exception):  # the fields of a class that is not serialized need not resolve
                inner += typing.get_type_hints(cls).values()
        for one in inner:
            self._collect(one)

    def owns(self, module: str | None) -> bool:
        """Returns whether a module belongs to the application."""
        package = (module or "").partition(".")[0]
        file = getattr(sys.modules.get(module or ""), "__file__", None)
        if package == _PACKAGE or _is_standard(package, file):
            return False
        return package in self._packages or not (file and ("site-packages" in file or "dist-packages" in file))

    def bodies(self) -> dict[str, Body]:
        found = {}
        for cls, kind in self._owners.items():
            for name, signature in layout_of(cls).commands.items():
                walk = _Walk(self, cls)
                if self.owns(signature.function.__module__):
                    walk.refer(signature.function, cls)
                else:
                    walk.refer_to_overrides()
                if walk.found and cls is not self._interface.cls:
                    walk.refer(cls, cls)  # a call may create or delete the part
                if walk.found:
                    methods = (inspect.getattr_static(cls, attribute, None) for attribute in dir(cls))
                    changed = [one.changed or 0 for one in methods if isinstance(one, Command) and one.name == name]
                    found[command_name(kind, name)] = walk.body(max([0, *signature.marks, *changed]))
        cls = self._interface.cls
        if has_upgrade(cls):
            walk = _Walk(self, cls)
            walk.refer(cls.upgrade, cls)
            found[command_name(self._interface.name, "upgrade()")] = walk.body(0)
        return found | dict(self._defaults())

    def _defaults(self) -> Iterator[tuple[str, Body]]:
        """Yields the defaults of added fields and arguments, and of new parts, on which the members must agree too."""
        interface = self._interface
        for name, field in interface.fields.items():
            marked = (field.above[-1].layout if field.above else interface.layout).marked.get(field.attribute)
            if marked is not None:
                yield _default(name, _constant(marked.default()) or "")
            if field.depth and field.attribute in (
                initial := field.above[-1].layout.class_defaults(field.above[-1].cls)
            ):
                yield _default(name, _constant(initial[field.attribute]) or "")
            for one in field.own.additions:
                yield _default(f"{name}.{one.name}", one.default.data.hex())
        for name, signature in (interface.commands | interface.part_commands).items():
            for one in signature.additions:
                yield _default(f"{name}({one.name})", one.default.data.hex())


def _default(where: str, text: str) -> tuple[str, Body]:
    return f"the default of {where}", Body(_hash([text]), _hash([text]))


def _field_defaults(cls: Any) -> Iterable[tuple[str, Any]]:
    if dataclasses.is_dataclass(cls):
        return [(field.name, field.default) for field in dataclasses.fields(cls)]
    if issubclass(cls, msgspec.Struct):
        return zip(reversed(cls.__struct_fields__), reversed(cls.__struct_defaults__))
    return cls._field_defaults.items() if issubclass(cls, tuple) and hasattr(cls, "_field_defaults") else ()


def _is_standard(package: str, file: str | None) -> bool:
    return package in sys.stdlib_module_names and (file is None or file.startswith(_standard_library()))


@functools.cache
def _standard_library() -> str:
    return sysconfig.get_path("stdlib")


class _Walk:
    """Describes the code that one command reaches. Functions and classes are numbered in the order of their first use."""

    def __init__(self, application: _Application, cls: type[Any]) -> None:
        self._application, self._cls = application, cls
        self.found: list[tuple[Any, type[Any] | None]] = []
        self._has_source = True
        self._uses = 0
        self._constants: set[tuple[int, str]] = set()
        self._quirks = OWN_QUIRKS
        #: Whether the description depends on `_quirks`.
        self._has_variants = False

    def refer(self, value: Any, owner: type[Any] | None) -> str | None:
        """Returns the number of a function or class of the application, and None for anything else."""
        if isinstance(value, Method):
            value = value.function
        elif isinstance(value, property):
            return ",".join(self.refer(one, owner) or "" for one in (value.fget, value.fset))
        elif isinstance(value, (staticmethod, classmethod, types.MethodType)):
            value = value.__func__
        elif isinstance(value, (functools.partial, functools.cached_property)):
            return self.refer(value.func, owner)
        module: str | None
        if self._is_class(value):
            module, owner = value.__module__, value
        elif isinstance(value, types.FunctionType):
            module = value.__globals__.get("__name__")
        else:
            module = _PACKAGE
        if not self._application.owns(module):
            wrapped = inspect.getattr_static(value, "__wrapped__", None) if callable(value) else None
            return None if wrapped is None or wrapped is value else self.refer(wrapped, owner)
        if not any(one is value for one, _ in self.found):
            self.found.append((value, owner))
        return f"#{next(number for number, (one, _) in enumerate(self.found) if one is value)}"

    def refer_to_overrides(self) -> None:
        """Finds the methods, such as `on_alarm`, through which a command of the library calls the application."""
        library = [base for base in self._cls.__mro__ if base.__module__.partition(".")[0] == _PACKAGE]
        for name in sorted({name for base in library for name in vars(base) if not name.startswith("__")}):
            method = inspect.getattr_static(self._cls, name)
            if not isinstance(method, Method):
                self.refer(method, self._cls)

    def body(self, uses: int) -> Body:
        roots = list(self.found)
        source, bytecode = (self._hash_of(roots, one, OWN_QUIRKS) for one in (self._source_of, self._bytecode_of))
        if not self._has_source:
            return Body("", bytecode, max(uses, self._uses))
        variants = [self._hash_of(roots, self._source_of, one) for one in ALL_QUIRKS if self._has_variants]
        return Body(source, bytecode, max(uses, self._uses), _if_distinct(variants))

    def _hash_of(self, roots: list[tuple[Any, Any]], describe: Callable[[Any, Any], str], quirks: Quirks) -> str:
        self.found, self._constants, self._quirks = list(roots), set(), quirks
        texts = []
        for value, owner in self.found:  # it grows meanwhile
            texts.append(describe(value, owner) if isinstance(value, types.FunctionType) else self._class(value))
        return _hash(texts)

    def _is_class(self, value: Any) -> bool:
        if type(value) is not types.GenericAlias:
            return isinstance(value, type)
        self._has_variants = True
        return self._quirks.alias_is_class

    def _own_attribute(self, cls: type[Any], name: str) -> Any:
        """Returns an attribute that the class itself defines, or `_MISSING`."""
        if not (issubclass(cls, enum.Enum) and name in cls.__members__):
            return vars(cls).get(name, _MISSING)
        self._has_variants = True
        return cls.__members__[name] if self._quirks.shows_member(cls, name) else _MISSING

    def _class(self, cls: Any) -> str:
        """Describes what a class does without being called by name: its special methods and its defaults."""
        if type(cls) is types.GenericAlias:
            return ""
        if issubclass(cls, enum.Enum):
            return "enum"
        texts = []
        for name in sorted(name for name in dir(cls) if name.startswith("__") and name not in _IGNORED_METHODS):
            method = inspect.getattr_static(cls, name, None)
            # Generated methods have another name, or no file.
            code = method.__code__ if isinstance(method, types.FunctionType) else None
            if code and code.co_name == name and not (dataclasses.is_dataclass(cls) and code.co_filename[:1] == "<"):
                texts += [f"{name}={number}"] if (number := self.refer(method, cls)) else []
        for name, default in _field_defaults(cls):
            if name not in self._application.added and (text := _constant(default)):
                texts.append(f"{name}={text}")
        return " ".join(texts)

    def _attribute(self, name: str, owner: type[Any] | None) -> str:
        """Describes an attribute of `owner`, or of an object of unknown class."""
        self._uses = max(self._uses, self._application.added.get(name, 0))
        texts = [name]
        for cls in [owner] if owner else self._application.classes:
            is_field = any(name in vars(base).get("__dataclass_fields__", ()) for base in cls.__mro__)
            if "__raftify__" in vars(cls):
                is_field = any(name in layout.attributes for layout in cls.__raftify__.layouts)
            for base in () if is_field else cls.__mro__:
                if (
                    self._application.owns(base.__module__)
                    and (value := self._own_attribute(base, name)) is not _MISSING
                ):
                    constant = _constant(value) if name.isupper() or isinstance(value, _SCALARS) else None
                    texts.append(self.refer(value, cls) or constant or "")
        return " ".join(filter(None, texts))

    def _free(self, function: types.FunctionType, name: str) -> Any:
        """Returns the value of a name that the function does not bind itself."""
        code = function.__code__
        if name not in code.co_freevars:
            return function.__globals__.get(name, _MISSING)
        try:
            return (function.__closure__ or ())[code.co_freevars.index(name)].cell_contents
        except ValueError:
            return _MISSING

    def _closed_over(self, function: types.FunctionType, name: str) -> str:
        """Describes a number from an enclosing function, unless this function changes it."""
        value = self._free(function, name)
        stores = any(one.opname == "STORE_DEREF" and one.argval == name for one in dis.get_instructions(function))
        return repr(value) if isinstance(value, (int, float)) and not stores else ""

    # ---- source ------------------------------------------------------------------------------------------------------

    def _source_of(self, function: types.FunctionType, owner: type[Any] | None) -> str:
        code = function.__code__
        source = _source(code.co_filename, function.__globals__)
        tree = source and source.functions.get(code)
        if not tree:
            self._has_source = False
            return ""
        arguments = [one.arg for one in ast.walk(tree.args) if isinstance(one, ast.arg)]
        bound = (one.id for one in ast.walk(tree) if isinstance(one, ast.Name) and isinstance(one.ctx, ast.Store))
        shared = {name for one in ast.walk(tree) if isinstance(one, (ast.Global, ast.Nonlocal)) for name in one.names}
        local = {name: f"${number}" for number, name in enumerate(dict.fromkeys(bound)) if name not in shared}
        scope = _Scope(function.__globals__, function, owner, local | {name: name for name in arguments})
        return self._tree(tree.args, scope) + self._tree(tree.body, scope)

    def _tree(self, node: Any, scope: _Scope) -> str:
        if isinstance(node, list):
            return f"[{','.join(self._tree(one, scope) for one in node if not _does_nothing(one))}]"
        if isinstance(node, (ast.Name, ast.Attribute)):
            return self._reference(node, scope)
        if isinstance(node, ast.JoinedStr):
            return self._f_string(node, scope)
        if isinstance(node, ast.AnnAssign) and node.value is not None:
            node = ast.Assign([node.target], node.value)
        if isinstance(node, ast.keyword):
            self._uses = max(self._uses, self._application.added.get(node.arg or "", 0))
        if isinstance(node, ast.Constant):
            node = node.value
            if isinstance(node, str):  # it may be the key of a TypedDict
                self._uses = max(self._uses, self._application.added_keys.get(node, 0))
        if not isinstance(node, ast.AST):
            return hex(node) if type(node) is int else ascii(node)
        fields = ((name, getattr(node, name, None)) for name in sorted(node._fields) if name not in _IGNORED_FIELDS)
        texts = (f"{name}={self._tree(value, scope)}" for name, value in fields if value not in (None, []))
        return f"{type(node).__name__}({','.join(texts)})"

    def _f_string(self, node: ast.JoinedStr, scope: _Scope) -> str:
        """Python versions split the literal text of an f-string differently."""
        parts = (one.value if isinstance(one, ast.Constant) else f"\0{self._tree(one, scope)}\0" for one in node.values)
        return ascii("".join(map(str, parts)))

    def _reference(self, node: ast.Name | ast.Attribute, scope: _Scope) -> str:
        if isinstance(node, ast.Name):
            if node.id in scope.local:
                return scope.local[node.id]
            if scope.function is not None and node.id in scope.function.__code__.co_freevars:
                value = self._free(scope.function, node.id)
                return self.refer(value, None) or f"{node.id}={self._closed_over(scope.function, node.id)}"
            return self._global(scope.names, node.id)
        parent = self._static(node.value, scope)
        if isinstance(parent, types.ModuleType):
            if self._application.owns(parent.__name__):
                return self._global(vars(parent), node.attr)
            return f"{self._tree(node.value, scope)}.{node.attr}"
        is_self = isinstance(node.value, ast.Name) and node.value.id in ("self", "cls")
        is_super = isinstance(node.value, ast.Call) and getattr(node.value.func, "id", "") == "super"
        if self._is_class(parent) and self._application.owns(parent.__module__):
            return f"class.{self._attribute(node.attr, parent)}"
        owner = (scope.owner or self._cls) if is_self or is_super else None
        return f"{self._tree(node.value, scope)}.{self._attribute(node.attr, owner)}"

    def _static(self, node: ast.expr, scope: _Scope) -> Any:
        """Returns the value of a name, or of a dotted name within modules."""
        if isinstance(node, ast.Name) and node.id not in scope.local:
            return scope.names.get(node.id) if scope.function is None else self._free(scope.function, node.id)
        if isinstance(node, ast.Attribute) and isinstance(parent := self._static(node.value, scope), types.ModuleType):
            return vars(parent).get(node.attr)
        return None

    def _global(self, names: dict[str, Any], name: str) -> str:
        """Describes a constant by the expression that defines it. Its value may rightly differ between nodes."""
        if number := self.refer(names.get(name), None):
            return number
        source = _source(names.get("__file__") or "", names)
        if source is None or (id(names), name) in self._constants:
            return name
        self._constants.add((id(names), name))
        definition = source.definitions.get(name)
        if isinstance(definition, ast.expr):
            return f"{name}={self._tree(definition, _Scope(names, None, None, {}))}"
        if definition is not None:
            level, module, original = definition
            package = (names.get("__package__") or "").rsplit(".", level - 1)[0] if level else ""
            origin = sys.modules.get(".".join(filter(None, (package, module))))
            if origin is not None and self._application.owns(origin.__name__):
                return self._global(vars(origin), original)
        return name

    # ---- bytecode ----------------------------------------------------------------------------------------------------

    def _bytecode_of(self, function: types.FunctionType, owner: type[Any] | None) -> str:
        defaults = _constant((function.__defaults__, function.__kwdefaults__)) or ""
        return " ".join([defaults, *self._instructions(function.__code__, function, owner)])

    def _instructions(self, code: types.CodeType, function: types.FunctionType, owner: Any) -> Iterator[str]:
        previous: Any = None
        for one in dis.get_instructions(code):
            name, value = one.opname, one.argval
            if name.startswith(_IGNORED_INSTRUCTIONS) and "_IF_" not in name:
                continue
            if "_FAST" in name:  # two of these on one line are combined
                actions = (word for word in name.split("_") if word in ("LOAD", "STORE", "DELETE"))
                yield from map("{}:{}".format, actions, value if isinstance(value, tuple) else (value,))
            elif isinstance(value, types.CodeType):
                yield from self._instructions(value, function, owner)
            elif name in ("LOAD_GLOBAL", "LOAD_DEREF"):
                found = self._free(function, value)
                constant = _constant(found) if value.isupper() and isinstance(found, (int, float, Decimal)) else ""
                closed = self._closed_over(function, value) if name == "LOAD_DEREF" else ""
                # With source, `_global` decides. A value could differ between nodes.
                yield self.refer(found, None) or f"{value}={closed or constant}"
            elif name.endswith(("_ATTR", "_METHOD")) and isinstance(value, str):
                parent = self._free(function, previous) if isinstance(previous, str) else None
                if isinstance(parent, types.ModuleType):
                    yield self.refer(vars(parent).get(value), None) or value
                else:
                    on_self = previous == "self" or name == "LOAD_SUPER_ATTR"
                    yield f"{name[0]}.{self._attribute(value, (owner or self._cls) if on_self else None)}"
            elif one.opcode in dis.hasjrel or (isinstance(value, str) and "<locals>" in value):
                yield name.replace("_FORWARD", "").replace("_BACKWARD", "")
            else:
                yield f"{name}:{_constant(value)}"
            previous = value[-1] if "_FAST" in name and isinstance(value, tuple) else value


class _Scope(typing.NamedTuple):
    """The names that a syntax tree can use."""

    names: dict[str, Any]
    #: The function that has the tree, or None at the top level.
    function: Any
    owner: type[Any] | None
    local: dict[str, str]


class _Source(typing.NamedTuple):
    #: The syntax of each function, by its compiled code. Code that was loaded from an earlier state of the file is absent.
    functions: dict[types.CodeType, ast.FunctionDef | ast.Lambda]
    #: For each top-level name, the assigned expression, or the level, module and name of its import.
    definitions: dict[str, ast.expr | tuple[int, str, str]]


def _source(file: str, names: dict[str, Any]) -> _Source | None:
    linecache.checkcache(file)
    text = "".join(linecache.getlines(file, names)) if file else ""
    return _parsed(text) if text else None


@functools.lru_cache(maxsize=32)
def _parsed(text: str) -> _Source | None:
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # the import has shown them
            module = ast.parse(text)
            codes = [compile(module, "", "exec", dont_inherit=True)]
    except (SyntaxError, ValueError):
        return None
    trees: dict[tuple[str, int], Any] = {}
    for node in ast.walk(module):
        if isinstance(node, ast.FunctionDef):
            trees[node.name, min([node.lineno, *(one.lineno for one in node.decorator_list)])] = node
        elif isinstance(node, ast.Lambda):
            trees["<lambda>", node.lineno] = None if ("<lambda>", node.lineno) in trees else node
    for code in codes:  # it grows meanwhile
        codes += [one for one in code.co_consts if isinstance(one, types.CodeType)]
    definitions: dict[str, Any] = {}
    for statement in module.body:
        if isinstance(statement, ast.ImportFrom):
            origin = statement.level, statement.module or ""
            definitions |= {one.asname or one.name: (*origin, one.name) for one in statement.names}
        elif isinstance(statement, (ast.Assign, ast.AnnAssign)) and statement.value is not None:
            targets = statement.targets if isinstance(statement, ast.Assign) else [statement.target]
            names = (one.id for target in targets for one in ast.walk(target) if isinstance(one, ast.Name))
            definitions |= dict.fromkeys(names, statement.value)
    functions = {code: trees.get((code.co_name, code.co_firstlineno)) for code in codes}
    return _Source({code: tree for code, tree in functions.items() if tree is not None}, definitions)


def _does_nothing(node: Any) -> bool:
    return isinstance(node, ast.Pass) or (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant))


_SCALARS: Final = (int, float, str, bytes, Decimal, type(None))


def _constant(value: Any) -> str | None:
    """Describes plain data in the same way in every process. Returns None for any other object."""
    if isinstance(value, enum.Enum):
        return _constant(value.value)
    if isinstance(value, _SCALARS):
        return hex(value) if type(value) is int else ascii(value)
    if isinstance(value, (tuple, list, set, frozenset, dict)):
        texts = [_constant(one) or "?" for one in (value.items() if isinstance(value, dict) else value)]
        return f"({','.join(sorted(texts) if isinstance(value, (set, frozenset)) else texts)})"
    return None


def _hash(texts: list[str]) -> str:
    return hashlib.sha256("\n".join(texts).encode("utf-8", "backslashreplace")).hexdigest()[:12]
