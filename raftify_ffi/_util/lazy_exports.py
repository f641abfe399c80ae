"""Package attributes that are imported on first use (PEP 562), so that a program loads only the parts it needs."""

import sys
from collections.abc import Mapping, Sequence
from importlib import import_module


def export_lazily(
    package: str,
    exports: Mapping[str, Sequence[str]],
    subpackages: Sequence[str] = (),
    preloads: Mapping[tuple[str, str], str] | None = None,
) -> None:
    """Gives a package a `__getattr__` and a `__dir__`. `exports` maps its modules to the names that they define.

    A module outside the package has a leading dot for each level above it. `preloads` maps pairs of names to a module
    that is imported as soon as both have been used.

    Type checkers see neither function, so a public package also imports these names under `TYPE_CHECKING`. It must not
    import those modules at runtime: two threads that load different ones could then deadlock.
    """
    namespace = vars(sys.modules[package])
    homes = {name: module for module, names in exports.items() for name in names}
    used_names: set[str] = set()

    def get_attribute(name: str) -> object:
        if name in subpackages:
            value = import_module(f"{package}.{name}")
        elif name in homes:
            value = getattr(import_module(f".{homes[name]}", package), name)
        else:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")

        used_names.add(name)
        for pair, module in (preloads or {}).items():
            if name in pair and used_names.issuperset(pair):
                import_module(f".{module}", package)
        return namespace.setdefault(name, value)

    namespace["__getattr__"] = get_attribute
    namespace["__dir__"] = lambda: sorted({*namespace, *homes, *subpackages})
