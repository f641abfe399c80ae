"""Finds the classes and modules that count as the application's code."""

import sys
import typing
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final

from ...._classes.definition.interface import Interface
from ...._classes.definition.replicated import layout_of
from ...._util.imported_files import globals_of
from ...._util.models import is_model
from ...._util.module_origins import is_application
from ...._values.types.added_values import types_within
from ...._values.types.annotations import Kind
from ...._values.types.model_fields import model_fields
from ...._values.types.resolving import as_written
from ...._values.types.type_info import type_info

PACKAGE: Final = __name__.partition(".")[0]
_PYDANTIC_PACKAGES: Final = ("pydantic", "pydantic_core")


class Application:
    """The application's classes that make up one state."""

    def __init__(self, versions: list[Interface], *, omits_lazy_fields: bool = False) -> None:
        self._facts: dict[tuple[object, int], tuple[object, Any]] = {}
        self._owned: dict[str | None, bool] = {}
        self.interface = interface = versions[-1]
        self.root = interface.cls
        #: The files of the application's modules that the analysis has looked at, by module name.
        self.reached_files: dict[str, str] = {}
        #: Python 3.15 gives each import statement a field `is_lazy`. Without it, the hashes are those of older Pythons.
        self.omits_lazy_fields: Final = omits_lazy_fields
        #: Whether the analysis has met such a field.
        self.has_lazy_fields = False
        self.oldest = versions[0].version
        #: The root class and its parts' classes, each with its name in the log.
        self.owners = {interface.cls: interface.name} | {one.cls: one.kind for one in interface.parts.values()}
        self._packages = {base.__module__.partition(".")[0] for cls in self.owners for base in cls.__mro__}
        #: The oldest version that has each pydantic model in its fields, or in its commands' arguments or results.
        self.models = {cls: one.version for one in reversed(versions) for cls in self._models_in(one)}
        kinds = [field.own for field in interface.fields.values()]
        for signature in (interface.commands | interface.part_commands).values():
            kinds += signature.kinds.values()
        #: The classes whose methods a command may call on any object.
        self.classes = list(self.owners)[1:]
        for kind in kinds:
            self._collect(kind.annotation)
        #: The version that added each field, by name.
        self.added = {one.attribute: one.version for kind in kinds for one in kind.additions}
        self.added_keys = {one.name: one.version for kind in kinds for one in kind.additions if not one.complete}
        for cls in self.owners:
            self.added |= {name: one.version for name, one in layout_of(cls).marked.items()}
        #: The oldest version that has each of those classes.
        self.since = {cls: one.version for one in reversed(versions) for cls in self._classes_in(one)}

    def once[T](self, compute: Callable[[Any], T], subject: object) -> T:
        """Returns `compute(subject)`, which is the same for each command and version that reaches the subject."""
        key = compute, id(subject)
        if key not in self._facts:
            self._facts[key] = subject, compute(subject)  # the reference keeps its id unique
        return typing.cast(T, self._facts[key][1])

    def _classes_in(self, interface: Interface) -> Iterator[type[Any]]:
        yield from (part.cls for part in interface.parts.values())
        kinds = [field.kind for field in interface.fields.values()]
        for signature in (interface.commands | interface.part_commands).values():
            kinds += signature.kinds.values()
        for kind in kinds:
            if any(self.owns(cls.__module__) for _, cls in kind.classes):
                for cls, since in self.once(_classes_within, kind):
                    if since <= interface.version:
                        yield cls

    def _models_in(self, interface: Interface) -> Iterator[type[Any]]:
        kinds = [field.own for field in interface.fields.values()]
        for signature in (interface.commands | interface.part_commands).values():
            kinds += [*signature.kinds.values(), signature.result_kind]
        for kind in kinds:
            for cls, since in self.once(_classes_within, kind) if kind.models else ():
                if is_model(cls) and since <= interface.version:
                    yield cls

    def _collect(self, annotation: Any) -> None:
        annotation = as_written(annotation)  # recorded hashes do not include the classes behind an alias
        cls = typing.get_origin(annotation) or annotation
        inner = list(typing.get_args(annotation))
        if isinstance(cls, type) and cls not in self.classes and self.owns(cls.__module__):
            self.classes.append(cls)
            if is_model(cls):
                inner += [field.annotation for field in model_fields(cls)]
            else:
                with suppress(Exception):  # the fields of a class that is not serialized need not resolve
                    inner += typing.get_type_hints(cls).values()
        for one in inner:
            self._collect(one)

    def note_globals(self, names: dict[str, Any]) -> None:
        """Adds a module to `reached_files`. If it was loaded from a path, `sys.modules` may lack it."""
        module, file = names.get("__name__"), names.get("__file__")
        if module and file and is_application(module, file, self._packages):
            self.reached_files[module] = file

    def owns(self, module: str | None) -> bool:
        """Returns whether a module belongs to the application."""
        if self.models and (module or "").partition(".")[0] in _PYDANTIC_PACKAGES:
            return False  # even if it is installed beside the application, its version must not count
        if module not in self._owned:
            self.note_globals(globals_of(sys.modules.get(module or "")))
            file = getattr(sys.modules.get(module or ""), "__file__", None)
            self._owned[module] = is_application(module or "", file, self._packages)
        return self._owned[module]

    def classes_by_name(self, version: int) -> list[type[Any]]:
        classes = [
            cls for cls, since in self.since.items() if since <= version and cls.__module__.partition(".")[0] != PACKAGE
        ]
        return sorted(classes, key=lambda cls: cls.__name__)


def _classes_within(kind: Kind) -> list[tuple[type[Any], int]]:
    """Returns each class with the version that added it there."""
    info = kind.info
    with suppress(Exception):  # the names in string annotations may be gone by now
        info = type_info(kind.annotation)
    within = types_within(info)
    return [(typing.get_origin(inner.cls) or inner.cls, since) for inner, _, since in within if hasattr(inner, "cls")]
