"""Describes the code that one command reaches, for `fingerprint.py`.

`VersionWalk` computes the hashes of `Body.by_version`. `Walk` sees less, and knows no versions. It provides
`Body.bytecode` and `Body.uses`, and stands in for a `VersionWalk` that fails.
"""

import ast
import dataclasses
import dis
import enum
import functools
import inspect
import sys
import types
import typing
from collections.abc import Callable, Container, Iterable, Iterator
from datetime import date, time, timedelta, timezone
from decimal import Decimal
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec

from ...._classes.definition.direct_calls import as_written
from ...._classes.definition.interface import ALARM_HANDLER
from ...._classes.definition.layout import Layout
from ...._classes.definition.methods import Method
from ...._classes.definition.replicated import layout_of
from ...._classes.versions.syntax_trees import Source, source_of, syntax_of
from ...._util.models import is_model
from ...._values.codec.compare import field_names, is_immutable
from ...._values.types.additions import marked_fields
from ...._values.types.defaults import equals_default, is_constant_factory
from ...._values.types.model_fields import model_fields
from ...._values.types.since import ADDED_MEMBERS
from .application import PACKAGE, Application
from .code_hashes import BYTECODE_PREFIX, UNKNOWN_HASH, Body, short_hash
from .lazy_names import global_value
from .model_parts import CREATING_METHODS, checks_within, is_generated, options_of, validators_of

_MISSING: Final[Any] = object()
#: Stands for an object that has no description as plain data.
_UNKNOWN: Final = "\0"
#: The fields of syntax nodes that do not affect behaviour.
_IGNORED_FIELDS: Final = frozenset(("ctx", "kind", "type_comment", "type_params", "annotation", "returns", "simple"))
#: Instructions that depend on the layout of the source.
_IGNORED_INSTRUCTIONS: Final = ("NOP", "EXTENDED_ARG", "NOT_TAKEN", "JUMP", "RESUME")
#: Methods that only present an object, or that Python generates.
_IGNORED_METHODS: Final = ("__repr__", "__annotate__", "__annotate_func__", "__init_subclass__")


class Walk:
    """Describes the code that one command reaches. Functions and classes are numbered in the order of their first use."""

    def __init__(self, application: Application, cls: type[Any]) -> None:
        self._application, self._cls = application, cls
        self.found: list[tuple[Any, type[Any] | None]] = []
        self._has_source = True
        self._uses = 0
        self._constants: set[tuple[int, str]] = set()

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
        if isinstance(value, type):
            module, owner = value.__module__, value
        elif isinstance(value, types.FunctionType):
            module = value.__globals__.get("__name__")
        else:
            module = PACKAGE
        if not self._application.owns(module):
            wrapped = inspect.getattr_static(value, "__wrapped__", None) if callable(value) else None
            return None if wrapped is None or wrapped is value else self.refer(wrapped, owner)
        if not any(one is value for one, _ in self.found):
            self.found.append((value, owner))
        return f"#{next(number for number, (one, _) in enumerate(self.found) if one is value)}"

    def refer_to_overrides(self, *, with_marked_handler: bool) -> None:
        """Finds the methods, such as `on_alarm`, through which a command of the library calls the application."""
        library = [base for base in self._cls.__mro__ if base.__module__.partition(".")[0] == PACKAGE]
        for name in sorted({name for base in library for name in vars(base) if not name.startswith("__")}):
            method = inspect.getattr_static(self._cls, name)
            if not isinstance(method, Method) or (name == ALARM_HANDLER and with_marked_handler):
                self.refer(method, self._cls)

    def body(self) -> Body:
        """Returns the command's hashes for the case that `VersionWalk` fails."""
        roots = list(self.found)
        source = self._hash_of(roots, self._source_of)
        bytecode = self._hash_of(roots, self._bytecode_of)
        fallback = UNKNOWN_HASH + source if self._has_source else UNKNOWN_HASH
        return Body(bytecode=bytecode, uses=self._uses, by_version=((0, fallback),))

    def _hash_of(self, roots: list[tuple[Any, Any]], describe: Callable[[Any, Any], str]) -> str:
        self.found, self._constants = list(roots), set()
        texts = []
        for value, owner in self.found:  # it grows meanwhile
            texts.append(describe(value, owner) if isinstance(value, types.FunctionType) else self._class(value))
            if value is self.found[-1][0]:
                texts += self._helper_attributes()
        return short_hash(texts)

    def _helper_attributes(self) -> Iterable[str]:
        """Describes what the code so far may use on objects whose classes are not part of the state."""
        return ()

    def _own_attribute(self, cls: type[Any], name: str) -> Any:
        """Returns an attribute that the class itself defines, or `_MISSING`."""
        if not (issubclass(cls, enum.Enum) and name in cls.__members__):
            return vars(cls).get(name, _MISSING)

        inherited = [vars(base).get(name) for base in cls.__mro__[1:]]
        is_hidden = any(isinstance(one, types.DynamicClassAttribute) for one in inherited)  # `name` and `value`
        return _MISSING if is_hidden else cls.__members__[name]

    def _class(self, cls: Any) -> str:
        """Describes what a class does without being called by name: its special methods and its defaults."""
        if issubclass(cls, enum.Enum):
            return "enum"
        texts = self._special_methods(cls)
        for name, default in _field_defaults(cls):
            if name not in self._application.added and (text := plain_constant(default)):
                texts.append(f"{name}={text}")
        return " ".join(texts)

    def _special_methods(self, cls: Any) -> list[str]:
        texts = []
        for name, method in self._application.once(_written_special_methods, cls):
            if number := self.refer(method, cls):
                texts.append(f"{name}={number}")
        return texts

    def _is_declared_model(self, cls: Any) -> bool:
        """Any other model is a helper class, as it was before a state could hold models."""
        return cls in self._application.models

    def _possible_owners(self, name: str) -> list[type[Any]]:
        return self._application.classes

    def _class_constant(self, cls: type[Any], name: str, value: Any) -> str | None:
        return plain_constant(value) if name.isupper() or isinstance(value, _SCALARS) else None

    def _global_constant(self, value: Any) -> str | None:
        return plain_constant(value) if isinstance(value, (int, float, Decimal)) else ""

    def _uses_parameters(self, function: types.FunctionType) -> bool:
        """Returns whether the order and the defaults of the function's parameters count."""
        return True

    def _attribute(self, name: str, owner: type[Any] | None) -> str:
        """Describes an attribute of `owner`, or of an object of unknown class."""
        self._uses = max(self._uses, self._application.added.get(name, 0))
        texts = [name]
        for cls in [owner] if owner else self._possible_owners(name):
            is_field = any(name in vars(base).get("__dataclass_fields__", ()) for base in cls.__mro__)
            if self._is_declared_model(cls):
                is_field = is_generated(cls, name)
            if "__raftify__" in vars(cls):
                is_field = any(name in layout.attributes for layout in cls.__raftify__.layouts)
            for base in () if is_field else cls.__mro__:
                if (
                    self._application.owns(base.__module__)
                    and (value := self._own_attribute(base, name)) is not _MISSING
                ):
                    texts.append(self.refer(value, cls) or self._class_constant(base, name, value) or "")
        return " ".join(filter(None, texts))

    def _free(self, function: types.FunctionType, name: str) -> Any:
        """Returns the value of a name that the function does not bind itself."""
        code = function.__code__
        if name not in code.co_freevars:
            return global_value(function.__globals__, name, _MISSING)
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
        self._application.note_globals(function.__globals__)
        tree = self._application.once(syntax_of, function)
        if not tree:
            self._has_source = False
            return ""
        scope = _Scope(function.__globals__, function, owner, self._application.once(_local_names, tree))
        parameters = self._tree(tree.args, scope) if self._uses_parameters(function) else ""
        return parameters + self._tree(tree.body, scope)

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
        if "is_lazy" in node._fields:
            self._application.has_lazy_fields = True
            if self._application.omits_lazy_fields:
                fields = (one for one in fields if one[0] != "is_lazy")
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
        if isinstance(parent, type) and self._application.owns(parent.__module__):
            return f"class.{self._attribute(node.attr, parent)}"
        owner = (scope.owner or self._cls) if is_self or is_super else None
        return f"{self._tree(node.value, scope)}.{self._attribute(node.attr, owner)}"

    def _static(self, node: ast.expr, scope: _Scope) -> Any:
        """Returns the value of a name, or of a dotted name within modules."""
        if isinstance(node, ast.Name) and node.id not in scope.local:
            return global_value(scope.names, node.id) if scope.function is None else self._free(scope.function, node.id)
        if isinstance(node, ast.Attribute) and isinstance(parent := self._static(node.value, scope), types.ModuleType):
            return global_value(vars(parent), node.attr)
        return None

    def _global(self, names: dict[str, Any], name: str) -> str:
        """Describes a constant by the expression that defines it. Its value may rightly differ between nodes."""
        return self.refer(global_value(names, name), None) or self._definition(names, name)

    def _definition(self, names: dict[str, Any], name: str) -> str:
        self._application.note_globals(names)
        source = self._application.once(_source_of_module, names)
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
        defaults = (
            plain_constant((function.__defaults__, function.__kwdefaults__)) if self._uses_parameters(function) else ""
        )
        return " ".join([defaults or "", *self._instructions(function.__code__, function, owner)])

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
                constant = self._global_constant(found) if value.isupper() else ""
                closed = self._closed_over(function, value) if name == "LOAD_DEREF" else ""
                # With source, `_global` decides. A value could differ between nodes.
                yield self.refer(found, None) or f"{value}={closed or constant}"
            elif name.endswith("_ATTR") and isinstance(value, str):
                parent = self._free(function, previous) if isinstance(previous, str) else None
                if isinstance(parent, types.ModuleType):
                    yield self.refer(global_value(vars(parent), value), None) or value
                else:
                    on_self = previous == "self" or name == "LOAD_SUPER_ATTR"
                    yield f"{name[0]}.{self._attribute(value, (owner or self._cls) if on_self else None)}"
            elif one.opcode in dis.hasjrel or (isinstance(value, str) and "<locals>" in value):
                yield name.replace("_FORWARD", "").replace("_BACKWARD", "")
            else:
                yield f"{name}:{plain_constant(value)}"
            previous = value[-1] if "_FAST" in name and isinstance(value, tuple) else value


class VersionWalk(Walk):
    """Describes what one command does in one class version.

    It also sees constants of every supported type, the members of enums, the methods of helper classes, and all defaults of
    the classes that the command constructs. It ignores what later versions add, and the command's own defaults, which its
    callers send.
    """

    def __init__(self, application: Application, cls: type[Any], version: int, command: Any) -> None:
        super().__init__(application, cls)
        self._version = version
        self._command = command
        #: The oldest version for which the description is the same.
        self.valid_from = 0
        #: The classes that the code may have objects of, and the attributes that it uses on objects of unknown class.
        self._helpers: list[type[Any]] = []
        self._used_names: set[str] = set()

    def hash(self, values: list[Any], decoded: Iterable[tuple[type[Any], int]] = ()) -> str:
        """`decoded` has the records within the command's arguments, each with the version that added it there."""
        for value in values:
            self.refer(value, self._cls)
        for cls, since in decoded:
            if hasattr(cls, "__post_init__") and self._has(since):
                self.refer(cls.__post_init__, cls)
        roots = list(self.found)
        text = self._hash_of(roots, self._source_of)
        return text if self._has_source else BYTECODE_PREFIX + self._hash_of(roots, self._bytecode_of)

    def _has(self, since: int) -> bool:
        """Returns whether this version has what the version `since` added."""
        if since <= self._version:
            self.valid_from = max(self.valid_from, since)
        return since <= self._version

    def _is_declared_model(self, cls: Any) -> bool:
        return cls in self._application.models and self._has(self._application.models[cls])

    def _declared_models(self) -> list[type[Any]]:
        return [cls for cls, since in self._application.models.items() if since <= self._version]

    def _possible_owners(self, name: str) -> list[type[Any]]:
        if not name.startswith("__"):
            self._used_names.add(name)
        for model in sorted(self._declared_models(), key=lambda cls: cls.__name__):
            may_validate = name in model.model_fields and model.model_config.get("validate_assignment")
            if may_validate and self._is_declared_model(model):
                self.refer(model, None)  # the code may assign this field
        classes = self._application.classes_by_name(self._version)
        return [cls for cls in classes if self._has_attribute(cls, name) and self._has(self._application.since[cls])]

    def _helper_attributes(self) -> Iterator[str]:
        for cls in self._helpers:  # it grows meanwhile
            for name in sorted(self._used_names):
                if self._has_attribute(cls, name) and (text := self._attribute(name, cls)) != name:
                    yield text

    def _add_helper(self, cls: type[Any]) -> None:
        if cls not in self._helpers and self._application.owns(cls.__module__):
            self._helpers.append(cls)

    def _reference(self, node: ast.Name | ast.Attribute, scope: _Scope) -> str:
        if isinstance(node, ast.Name):
            is_own_class = node.id == "cls" and scope.owner is not None
            return (is_own_class and self.refer(scope.owner, None)) or super()._reference(node, scope)

        is_of_own_class = isinstance(node.value, ast.Name) and node.value.id == "cls"
        parent = scope.owner if is_of_own_class else self._static(node.value, scope)
        if not (isinstance(parent, type) and self._application.owns(parent.__module__)):
            return super()._reference(node, scope)

        self._add_helper(parent)
        text = f"class.{self._attribute(node.attr, parent)}"
        if node.attr in CREATING_METHODS and self._is_declared_model(parent):
            return f"{text}={self.refer(parent, None)}"
        if is_of_own_class or issubclass(parent, enum.Enum):
            return text

        defaults = {name: default for name, default, _ in _record_fields(parent)}
        value = defaults.get(node.attr, inspect.getattr_static(parent, node.attr, None))
        is_field = any(node.attr in one.marked for one in _layouts(parent))  # a guard may replace it
        is_data = not is_field and (node.attr.isupper() or is_immutable(value, self._declared_models()))
        return f"{text}={self._constant(value)}" if is_data else text

    def _constant(self, value: Any) -> str | None:
        return any_constant(value, self._declared_models())

    def _global(self, names: dict[str, Any], name: str) -> str:
        text = super()._global(names, name)
        if isinstance(global_value(names, name), functools.partial):  # `refer` omits its arguments
            text += self._definition(names, name)
        return text

    def _has_attribute(self, cls: type[Any], name: str) -> bool:
        if issubclass(cls, enum.Enum) and name in cls.__members__:
            return self._has(vars(cls).get(ADDED_MEMBERS, {}).get(cls[name].value, 0))
        if self._is_declared_model(cls) and is_generated(cls, name):
            return False
        return any(name in vars(base) and self._application.owns(base.__module__) for base in cls.__mro__)

    def _own_attribute(self, cls: type[Any], name: str) -> Any:
        is_member = issubclass(cls, enum.Enum) and name in cls.__members__
        return cls.__members__[name] if is_member else vars(cls).get(name, _MISSING)

    def _class_constant(self, cls: type[Any], name: str, value: Any) -> str | None:
        """Describes plain data of the state's classes by its value, and anything else by the expression that defines it.
        A helper may hold settings, which rightly differ between nodes.
        """
        if isinstance(value, enum.Enum):
            self._add_helper(type(value))
            return any_constant(value)
        if hasattr(type(value), "__get__"):  # such as the field of a record
            return None

        state = [self._application.root, *self._application.classes_by_name(self._version)]
        is_of_state = any(cls in one.__mro__ and self._has(self._application.since.get(one, 0)) for one in state)
        is_data = is_of_state and (name.isupper() or is_immutable(value, self._declared_models()))
        text = (self._constant(value) if is_data else None) or _UNKNOWN
        if _UNKNOWN in text and (module := sys.modules.get(cls.__module__)):
            full_name = f"{cls.__qualname__}.{name}"
            text += self._definition(vars(module), full_name).removeprefix(full_name)
        return text

    def _global_constant(self, value: Any) -> str | None:
        return any_constant(value) if isinstance(value, (int, float, Decimal, timedelta, enum.Enum)) else ""

    def _closed_over(self, function: types.FunctionType, name: str) -> str:
        value = self._free(function, name)
        return repr(value) if isinstance(value, timedelta) else super()._closed_over(function, name)

    def _uses_parameters(self, function: types.FunctionType) -> bool:
        return function is not self._command

    def _tree(self, node: Any, scope: _Scope) -> str:
        """Undoes the changes that formatters make to a syntax tree."""
        if isinstance(node, ast.Delete):
            groups = (one.elts if isinstance(one, ast.Tuple) else [one] for one in node.targets)
            node = ast.Delete([target for group in groups for target in group])
        return super()._tree(node, scope)

    def _class(self, cls: Any) -> str:
        self._add_helper(cls)
        if issubclass(cls, enum.Enum):
            # A command that only names members does not get here. One that iterates or converts sees all of them.
            texts = [f"{name}={any_constant(member)}" for name, member in cls.__members__.items()]
            methods = ("_missing_", "__str__", "__format__", "__lt__", "__bool__")
            return " ".join(
                texts + [self.refer(inspect.getattr_static(cls, name, None), cls) or "" for name in methods]
            )

        if self._is_declared_model(cls):
            return self._model(cls)

        # Only a new cluster runs `__init__` of the class itself.
        texts = [] if cls is self._application.root else self._special_methods(cls)
        defaults = self._state_defaults(layout_of(cls)) if _layouts(cls) else {}
        marked = self._application.once(marked_fields, cls)
        for name, default, factory in self._application.once(_record_fields, cls):
            if name not in marked or self._has(marked[name][1]):
                defaults[name] = self._factory(factory) or self._default(default)
        return " ".join(texts + [f"{name}={text}" for name, text in defaults.items()])

    def _default(self, value: Any) -> str | None:
        return self._constant(value) if self._application.models else self._application.once(any_constant, value)

    def _model(self, cls: Any) -> str:
        """Describes the defaults, constraints and validators with which a command creates a model."""
        marked = self._application.once(marked_fields, cls)
        fields = [one for one in model_fields(cls) if one.name not in marked or self._has(marked[one.name][1])]

        texts = self._special_methods(cls)
        texts += [f"{name}={plain_constant(value)}" for name, value in options_of(cls)]
        for field in fields:
            default = self._factory(field.factory) if callable(field.factory) else self._constant(field.default)
            texts.append(f"{'|'.join(field.keywords)}={default}")
            for name, check in checks_within(field.annotation):
                texts.append(f"{name}:{self.refer(check, None) or any_constant(check)}")

        validators = validators_of(cls, {field.name for field in fields})
        return " ".join(texts + [self.refer(one, cls) or "" for one in validators])

    def _factory(self, factory: Any) -> str | None:
        if factory is None or factory is dataclasses.MISSING:
            return None
        made = factory.__name__ if is_constant_factory(factory) else self.refer(factory, None)
        if isinstance(factory, functools.partial):
            return f"{made}{any_constant((factory.args, factory.keywords))}"
        return made

    def _state_defaults(self, layout: Layout) -> dict[str, str | None]:
        values = layout.initial | {name: one.default() for name, one in layout.marked.items() if self._has(one.version)}
        return {name: self._constant(values[name]) for name in sorted(values) if name in layout.fields}


def _source_of_module(names: dict[str, Any]) -> Source | None:
    return source_of(names.get("__file__") or "", names)


def _local_names(tree: ast.FunctionDef | ast.Lambda) -> dict[str, str]:
    """Numbers a function's variables. Its arguments keep their names."""
    arguments = [one.arg for one in ast.walk(tree.args) if isinstance(one, ast.arg)]
    bound = (one.id for one in ast.walk(tree) if isinstance(one, ast.Name) and isinstance(one.ctx, ast.Store))
    shared = {name for one in ast.walk(tree) if isinstance(one, (ast.Global, ast.Nonlocal)) for name in one.names}
    local = {name: f"${number}" for number, name in enumerate(dict.fromkeys(bound)) if name not in shared}
    return local | {name: name for name in arguments}


def _written_special_methods(cls: Any) -> list[tuple[str, Any]]:
    methods = []
    for name in sorted(name for name in dir(cls) if name.startswith("__") and name not in _IGNORED_METHODS):
        method = as_written(inspect.getattr_static(cls, name, None))
        # Generated methods have another name, or no file.
        code = method.__code__ if isinstance(method, types.FunctionType) else None
        if code and code.co_name == name and not (dataclasses.is_dataclass(cls) and code.co_filename[:1] == "<"):
            methods.append((name, method))
    return methods


def _layouts(cls: Any) -> list[Layout]:
    return list(cls.__raftify__.layouts) if "__raftify__" in vars(cls) else []


def _record_fields(cls: Any) -> list[tuple[str, Any, Any]]:
    """Returns the name, default and factory of each field, in the order of the constructor's arguments."""
    if dataclasses.is_dataclass(cls):
        return [(one.name, one.default, one.default_factory) for one in dataclasses.fields(cls)]
    defaults = dict(_field_defaults(cls))
    names = (
        cls.__struct_fields__
        if issubclass(cls, msgspec.Struct)
        else getattr(cls, "_fields", ())
        if issubclass(cls, tuple)
        else ()
    )
    return [(name, defaults.get(name, _MISSING), getattr(defaults.get(name), "factory", None)) for name in names]


class _Scope(typing.NamedTuple):
    """The names that a syntax tree can use."""

    names: dict[str, Any]
    #: The function that has the tree, or None at the top level.
    function: Any
    owner: type[Any] | None
    local: dict[str, str]


def _does_nothing(node: Any) -> bool:
    return isinstance(node, ast.Pass) or (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant))


_SCALARS: Final = (int, float, str, bytes, Decimal, type(None))


def plain_constant(value: Any) -> str | None:
    """Describes plain data in the same way in every process. Returns None for any other object."""
    if isinstance(value, enum.Enum):
        return plain_constant(value.value)
    if isinstance(value, _SCALARS):
        return hex(value) if type(value) is int else ascii(value)
    if isinstance(value, (tuple, list, set, frozenset, dict)):
        texts = [plain_constant(one) or "?" for one in (value.items() if isinstance(value, dict) else value)]
        return f"({','.join(sorted(texts) if isinstance(value, (set, frozenset)) else texts)})"
    return None


def any_constant(value: Any, models: Container[type] = ()) -> str | None:
    """Like `plain_constant`, for every type that a state can hold, but of pydantic's models only for `models`. A record's
    added fields count only if they are set.
    """
    if isinstance(value, enum.Enum):
        return any_constant(value.value)
    if isinstance(value, (date, time)):
        return f"{value.isoformat()} {any_constant(getattr(value, 'tzinfo', None))}"
    if isinstance(value, (timedelta, UUID, ZoneInfo, timezone)):
        return str(value)
    is_state = isinstance(value, tuple) or (field_names(type(value)) and is_immutable(value, models))
    if is_state and (fields := _model_defaults(type(value)) or _record_fields(type(value))):
        marked = marked_fields(type(value))
        texts = []
        for name, default, factory in fields:
            item = getattr(value, name, None)
            if name not in marked or not equals_default(item, factory() if callable(factory) else default):
                texts.append(f"{name}={any_constant(item, models)}")
        return f"({','.join(texts)})"
    if isinstance(value, (tuple, list, set, frozenset, dict)):
        texts = [any_constant(one, models) or _UNKNOWN for one in (value.items() if isinstance(value, dict) else value)]
        return f"({','.join(sorted(texts) if isinstance(value, (set, frozenset)) else texts)})"
    return plain_constant(value)


def _model_defaults(cls: Any) -> list[tuple[str, Any, Any]]:
    """Like `_record_fields`, for a pydantic model."""
    return [(one.name, one.default, one.factory) for one in model_fields(cls)] if is_model(cls) else []


def _field_defaults(cls: Any) -> Iterable[tuple[str, Any]]:
    if dataclasses.is_dataclass(cls):
        return [(field.name, field.default) for field in dataclasses.fields(cls)]
    if issubclass(cls, msgspec.Struct):
        return zip(reversed(cls.__struct_fields__), reversed(cls.__struct_defaults__))
    return cls._field_defaults.items() if issubclass(cls, tuple) and hasattr(cls, "_field_defaults") else ()
