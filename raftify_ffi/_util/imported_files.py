"""Remembers what the files of the application's modules held when they were imported.

A deployment may replace them long before this process starts its node, as in a web server's standby
worker. Python keeps no source, so the definition of a replicated class records their checksums.
"""

import hashlib
import os
import sys
import time
from contextlib import suppress
from pathlib import Path
from types import ModuleType
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from .module_origins import is_application


class _Import(NamedTuple):
    #: A reload keeps the module, and replaces this.
    spec: object
    checksum: str


_IMPORTS: Final[WeakKeyDictionary[ModuleType, _Import]] = WeakKeyDictionary()
#: When each class was defined, in nanoseconds since 1970.
_DEFINED_AT: Final[WeakKeyDictionary[type[Any], int]] = WeakKeyDictionary()


def record_imported_files(cls: type[Any]) -> None:
    """Records the application's modules that were imported since the last call."""
    if "<locals>" in cls.__qualname__:  # its source counts as unknown anyway
        return

    _DEFINED_AT[cls] = time.time_ns()
    packages = packages_of(cls)
    for name, module in sys.modules.copy().items():
        names = globals_of(module)
        file = names.get("__file__")
        if not isinstance(file, str) or not is_application(name, file, packages):
            continue

        with suppress(Exception):  # a loader may raise anything, and the class must still be defined
            if _imported_checksum(module) is None:
                data = read_file(file, names.get("__loader__"))
                _IMPORTS[module] = _Import(names.get("__spec__"), checksum_of(data))


def may_be_replaced(module: ModuleType, file: str, checksum: str, cls: type[Any]) -> bool:
    """Returns whether a module that `cls` uses may differ from its file, which now has this checksum."""
    imported = _imported_checksum(module)
    if imported is not None:
        return imported != checksum

    # It was imported at some time after the class was defined.
    return os.path.isfile(file) and os.stat(file).st_ctime_ns > _DEFINED_AT.get(cls, 0)


def _imported_checksum(module: ModuleType) -> str | None:
    found = _IMPORTS.get(module)
    if found is None or found.spec is not globals_of(module).get("__spec__"):
        return None
    return found.checksum


def packages_of(cls: type[Any]) -> set[str]:
    return {str(base.__module__).partition(".")[0] for base in cls.__mro__}


def globals_of(module: object) -> dict[str, Any]:
    """Like `vars` for an entry of `sys.modules`, but does not make a lazy module load."""
    if not issubclass(type(module), ModuleType):
        return {}
    names: dict[str, Any] = object.__getattribute__(module, "__dict__")
    return names


def read_file(file: str, loader: Any) -> bytes:
    """Reads a module's file, which may be in a zip archive."""
    if hasattr(loader, "get_data"):
        return bytes(loader.get_data(file))
    return Path(file).read_bytes()


def checksum_of(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:16]
