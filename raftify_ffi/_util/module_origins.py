"""Tells the standard library and installed packages from an application's own modules.

Their paths show that, except in a frozen program, where all modules are in one directory.
"""

import functools
import sys
import sysconfig
from collections.abc import Container
from typing import Final

from .package_files import IS_FROZEN, PACKAGE_DIR

#: The packages that were installed when the program was frozen. The hook for PyInstaller writes this file.
FROZEN_LIST: Final = PACKAGE_DIR / "installed_packages.txt"
_LIBRARY: Final = __name__.partition(".")[0]


def is_application(module: str, file: str | None, own_packages: Container[str]) -> bool:
    """`own_packages` are those of the application's classes, which count even if they are installed."""
    package = module.partition(".")[0]
    if package == _LIBRARY or is_standard(package, file):
        return False
    return package in own_packages or not is_installed(package, file)


def is_standard(package: str, file: str | None) -> bool:
    if package not in sys.stdlib_module_names:
        return False
    # The code of a module that is compiled into the interpreter has a file name such as "<frozen os>".
    return IS_FROZEN or file is None or file.startswith((_standard_library(), "<frozen "))


def is_installed(package: str, file: str | None) -> bool:
    return package in _frozen_packages() if IS_FROZEN else is_installation_path(file or "")


def is_installation_path(path: str) -> bool:
    return "site-packages" in path or "dist-packages" in path


@functools.cache
def _standard_library() -> str:
    return sysconfig.get_path("stdlib")


@functools.cache
def _frozen_packages() -> frozenset[str]:
    try:
        return frozenset(FROZEN_LIST.read_text(encoding="utf-8").splitlines())
    except FileNotFoundError:  # another tool has frozen the program
        return frozenset()
