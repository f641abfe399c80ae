"""Package attributes that are imported on first use (PEP 562), so that a program loads only the parts it needs."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from importlib import import_module


def export_lazily(package: str, exports: Mapping[str, Sequence[str]], subpackages: Sequence[str] = ()) -> None:
    """Gives a package a `__getattr__` and a `__dir__`. `exports` maps its modules to the names that they define.

    A module outside the package has a leading dot for each level above it.

    Type checkers see neither function, so a public package also imports these names under `TYPE_CHECKING`. It must not
    import those modules at runtime: two threads that load different ones could then deadlock.
    """
    namespace = vars(sys.modules[package])
    homes = {name: module for module, names in exports.items() for name in names}

    def get_attribute(name: str) -> object:
        if name in subpackages:
            return import_module(f"{package}.{name}")
        if name not in homes:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        return namespace.setdefault(name, getattr(import_module(f".{homes[name]}", package), name))

    namespace["__getattr__"] = get_attribute
    namespace["__dir__"] = lambda: sorted({*namespace, *homes, *subpackages})
