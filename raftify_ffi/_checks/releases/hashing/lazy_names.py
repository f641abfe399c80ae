"""Looks up a module's names as running code would, so that a hash does not depend on which lazy imports have been used."""

import importlib
import sys
import types
from typing import Any


def global_value(names: dict[str, Any], name: str, default: Any = None) -> Any:
    """Like `names.get`, but completes a lazy import. A module that is not installed counts as an undefined name."""
    value = names.get(name, default)
    try:
        if type(value) is types.LazyImportType:
            return value.resolve()
        if name not in names and "__path__" in names:
            submodule = f"{names['__name__']}.{name}"
            if _is_pending(submodule):
                return importlib.import_module(submodule)
    except ImportError:
        return default
    return value


def _is_pending(module: str) -> bool:
    """`lazy import shop.rules.fees` binds only `shop`. The other two are imported when they are used as attributes."""
    return any(f"{one}.".startswith(f"{module}.") for one in list(sys.lazy_modules))
