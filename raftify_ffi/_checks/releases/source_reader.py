"""Reads the source of a class's module, and of the application's modules that it imports (S29).

It follows the import statements in the files, and imports nothing. So the result does not depend
on which modules the process has loaded so far.
"""

import importlib.util
import os
import pkgutil
import sys
import threading
from collections import deque
from pathlib import Path
from types import ModuleType
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from msgspec.structs import replace

from ..._classes.definition.interface import Interface
from ..._util.imported_files import checksum_of, globals_of, may_be_replaced, packages_of, read_file
from ..._util.module_origins import is_application
from ..._util.package_files import IS_FROZEN
from .source_digests import OWN_MODULE, ModuleDigests, SourceDigests, modules_on_older_python
from .source_syntax import digest_module, digest_of

_MAIN_MODULES: Final = ("__main__", "__mp_main__")
#: Pairs of a module's name and its file.
_Files = tuple[tuple[str, str], ...]

#: Guards the caches.
_LOCK: Final = threading.Lock()
_BY_CLASS: Final[WeakKeyDictionary[type[Any], dict[_Files, SourceDigests]]] = WeakKeyDictionary()
_BY_FILE: Final[dict[str, ModuleDigests]] = {}


class _UnknownSource(Exception):
    """The files do not show which code this process runs."""


class _Location(NamedTuple):
    name: str
    #: None for a namespace package.
    file: str | None
    loader: object
    #: Where a package has its modules.
    directories: list[str]
    #: None if it is not imported.
    module: ModuleType | None = None


def source_digests_of(
    interfaces: dict[int, Interface], known: SourceDigests | None = None, reached_files: dict[str, str] | None = None
) -> SourceDigests:
    """Digests the source of a class. Files that are the same as in `known` are not parsed again.

    Equal digests overrule the analysis. So they also cover its `reached_files`, however those were imported.
    """
    classes = []
    for _, interface in sorted(interfaces.items(), reverse=True):
        classes += [interface.cls, *(part.cls for part in interface.parts.values())]

    reached = tuple(sorted((reached_files or {}).items()))
    with _LOCK:
        cached = _BY_CLASS.setdefault(classes[0], {})
        try:
            if reached not in cached:
                cached[reached] = _Reader(classes, known or SourceDigests()).read(reached)
        except _UnknownSource as error:
            return SourceDigests(unknown_reason=str(error))
        except Exception as error:  # an import hook may raise anything, and the node must still start
            return SourceDigests(unknown_reason=f"reading it raised {error!r}")
        return cached[reached]


class _Reader:
    def __init__(self, classes: list[type[Any]], known: SourceDigests) -> None:
        self._packages = {package for cls in classes for package in packages_of(cls)}
        bases = dict.fromkeys(base for cls in classes for base in cls.__mro__)
        self._classes = [cls for cls in bases if self._owns_class(cls)]
        self._known = {module.checksum: module for module in known.modules.values()}
        self._locations: dict[str, _Location | None] = {}
        self._pending: deque[_Location] = deque()

    def _owns_class(self, cls: type[Any]) -> bool:
        file = globals_of(sys.modules.get(cls.__module__)).get("__file__")
        return is_application(cls.__module__, file, self._packages)

    def read(self, reached: _Files) -> SourceDigests:
        roots = [_location_of_class(cls) for cls in self._classes]
        modules = self._read_modules(roots + [_location_of_file(*one) for one in reached])
        digests = self._combined(roots, modules)
        older = self._combined(roots, modules_on_older_python(modules))
        if older.id == digests.id:
            return digests
        return replace(digests, before_python_3_15=SourceDigests(older.id, older.without_queries, older.queries))

    def _combined(self, roots: list[_Location], modules: dict[str, ModuleDigests]) -> SourceDigests:
        with_classes = {OWN_MODULE, *(root.name for root in roots)}
        overrides = self._overrides()

        # One module may define several classes, so it matters which of them run.
        texts = [cls.__qualname__ for cls in self._classes]
        queries = []
        for key, module in sorted(modules.items()):
            if key in with_classes:
                texts += [key, module.without_query_imports]
                queries += [digest_of([key, one])[:8] for one in module.query_imports]
            else:
                texts += [key, module.digest]

            for name in module.queries:
                digest = digest_of([key, name, (module.statements or {})[name]])[:8]
                if name in overrides:
                    texts.append(digest)
                else:
                    queries.append(digest)
        queries.sort()

        return SourceDigests(
            id=digest_of([*texts, *queries, *(modules[key].digest for key in sorted(modules))]),
            without_queries=digest_of(texts),
            queries=tuple(queries),
            class_name=self._classes[0].__qualname__ if roots else "",
            module_name=roots[0].name if roots else "",
            modules=modules,
            has_all_modules=True,
        )

    def _overrides(self) -> set[str]:
        """Returns the attributes that hide inherited ones, and so change the commands that use them."""
        found = set()
        for cls in self._classes:
            inherited: set[str] = set()
            for base in reversed(cls.__mro__):
                found |= {f"{base.__qualname__}.{name}" for name in inherited.intersection(vars(base))}
                inherited.update(vars(base))
        return found

    def _read_modules(self, roots: list[_Location]) -> dict[str, ModuleDigests]:
        self._pending += roots
        for root in roots:
            self._visit(root.name.rpartition(".")[0])

        modules: dict[str, ModuleDigests] = {}
        seen = set()
        while self._pending:
            location = self._pending.popleft()
            if location.file is None or os.path.abspath(location.file) in seen:
                continue
            seen.add(os.path.abspath(location.file))  # a script may also be imported by its name

            module = self._digests(location)
            if module.statements != {}:  # an empty `__init__.py` is as good as none
                modules[OWN_MODULE if location is roots[0] else location.name] = module
            for name in module.imports:
                self._follow_import(name, location)
        return modules

    def _digests(self, location: _Location) -> ModuleDigests:
        file = location.file
        if file is None or file.endswith(".pyc"):
            raise _UnknownSource(f"the module `{location.name}` has no source file")

        data = read_file(file, location.loader)
        checksum = checksum_of(data)
        if location.module is not None and may_be_replaced(location.module, file, checksum, self._classes[0]):
            raise _UnknownSource(f"{file} has changed since it was imported")

        if file not in _BY_FILE or _BY_FILE[file].checksum != checksum:
            _BY_FILE[file] = self._known.get(checksum) or digest_module(data)
        return _BY_FILE[file]

    def _follow_import(self, name: str, importer: _Location) -> None:
        package = importer.name if importer.directories else importer.name.rpartition(".")[0]
        try:
            name = importlib.util.resolve_name(name, package)
        except ImportError:  # the statement fails too, if it ever runs
            return

        found = self._visit(name.removesuffix(".*"))
        if name.endswith(".*") and found is not None and found.directories and found.file:
            for exported in self._digests(found).exports:
                self._visit(f"{found.name}.{exported}")

    def _visit(self, name: str) -> _Location | None:
        """Queues a module and the packages above it. Returns None unless it is the application's."""
        if name not in self._locations:
            found = self._locate(name)
            if found is not None and is_application(name, found.file, self._packages):
                self._pending.append(found)
                self._locations[name] = found
            else:
                self._locations[name] = None
        return self._locations[name]

    def _locate(self, name: str) -> _Location | None:
        if not name or name in _MAIN_MODULES:
            return None
        if "." not in name:
            return _imported(name) or _find_top_level(name)

        package = self._visit(name.rpartition(".")[0])
        if package is None or not package.directories:
            return None
        return _imported(name) or _find_in(name, package.directories)


def _location_of_class(cls: type[Any]) -> _Location:
    if IS_FROZEN:
        raise _UnknownSource("the program is frozen")
    if "<locals>" in cls.__qualname__:  # each call may define another class from the same source
        raise _UnknownSource(f"`{cls.__name__}` is defined in a function")
    location = _imported(cls.__module__)
    if location is None or location.file is None:
        raise _UnknownSource(f"the module `{cls.__module__}` has no source file")

    current: object = location.module
    for name in cls.__qualname__.split("."):
        current = getattr(current, name, None)
    if current is not cls:
        raise _UnknownSource(f"`{cls.__name__}` is not the class that `{cls.__module__}` now defines")
    return _location_of_file(location.name, location.file)


def _location_of_file(name: str, file: str) -> _Location:
    location = _imported(name) or _Location(name, file, None, [])
    if name in _MAIN_MODULES:
        spec = globals_of(location.module).get("__spec__")
        return location._replace(name=spec.name if spec else Path(file).stem)
    return location


def _imported(name: str) -> _Location | None:
    """Returns None also if the module has put another object in its place."""
    module = sys.modules.get(name)
    names = globals_of(module)
    file = names.get("__file__")
    directories = list(names.get("__path__", ()))
    if not file and not directories:
        return None
    return _Location(name, file, names.get("__loader__"), directories, module)


def _find_top_level(name: str) -> _Location | None:
    if name in sys.builtin_module_names:
        return None
    if name in sys.modules or name in sys.stdlib_module_names:
        return _find_in(name, sys.path)

    spec = importlib.util.find_spec(name)  # it also knows the import hooks of editable installations
    if spec is None:
        return None
    file = spec.origin if spec.has_location else None
    return _Location(name, file, spec.loader, list(spec.submodule_search_locations or ()))


def _find_in(name: str, directories: list[str]) -> _Location | None:
    """Like `importlib.util.find_spec`, but does not import the module's package."""
    namespace = []
    for directory in directories:
        finder = pkgutil.get_importer(directory)
        spec = None if finder is None else finder.find_spec(name)
        if spec is None:
            continue
        inner = list(spec.submodule_search_locations or ())
        if spec.loader is not None:
            return _Location(name, spec.origin, spec.loader, inner)
        namespace += inner
    return _Location(name, None, None, namespace) if namespace else None
