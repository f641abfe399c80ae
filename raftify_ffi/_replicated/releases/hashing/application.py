"""Finds the classes and modules that count as the application's code."""

from __future__ import annotations

import sys
import typing
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

import msgspec

from ...._util.module_origins import is_application
from ...codec.added_values import types_within
from ...definition.interface import Interface
from ...definition.replicated import layout_of

PACKAGE: Final = __name__.partition(".")[0]


class Application:
    """The application's classes that make up one state."""

    def __init__(self, versions: list[Interface]) -> None:
        self.interface = interface = versions[-1]
        self.root = interface.cls
        self.oldest = versions[0].version
        #: The root class and those of its parts, each with its name in the log.
        self.owners = {interface.cls: interface.name} | {one.cls: one.kind for one in interface.parts.values()}
        self._packages = {base.__module__.partition(".")[0] for cls in self.owners for base in cls.__mro__}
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

    def _classes_in(self, interface: Interface) -> Iterator[type[Any]]:
        yield from (part.cls for part in interface.parts.values())
        kinds = [field.kind for field in interface.fields.values()]
        for signature in (interface.commands | interface.part_commands).values():
            kinds += signature.kinds.values()
        for kind in kinds:
            if any(self.owns(cls.__module__) for _, cls in kind.classes):
                for inner, _, since in types_within(msgspec.inspect.type_info(kind.annotation)):
                    if hasattr(inner, "cls") and since <= interface.version:
                        yield typing.get_origin(inner.cls) or inner.cls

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
        file = getattr(sys.modules.get(module or ""), "__file__", None)
        return is_application(module or "", file, self._packages)

    def classes_by_name(self, version: int) -> list[type[Any]]:
        classes = [
            cls for cls, since in self.since.items() if since <= version and cls.__module__.partition(".")[0] != PACKAGE
        ]
        return sorted(classes, key=lambda cls: cls.__name__)
