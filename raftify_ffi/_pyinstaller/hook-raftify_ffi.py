"""Tells PyInstaller what it cannot find by following import statements."""

import pkgutil
import sys
from collections.abc import Iterator
from pathlib import Path

from PyInstaller.config import CONF
from PyInstaller.utils.hooks import collect_data_files, copy_metadata

from raftify_ffi._util.module_origins import FROZEN_LIST, is_installation_path
from raftify_ffi._util.package_files import LIBRARY, PACKAGE_DIR

#: These would add build tools or whole frameworks to every program, so it gets them only if it imports them.
_OPTIONAL = {"_alembic", "_build_ffi", "_pyinstaller", "_sqlalchemy", "contrib", "testing"}


def _modules() -> Iterator[str]:
    """Yields the package's modules, some of which it imports by name."""
    for file in sorted(PACKAGE_DIR.rglob("*.py")):
        parts = file.relative_to(PACKAGE_DIR.parent).with_suffix("").parts
        if _OPTIONAL.isdisjoint(parts):
            yield ".".join(parts).removesuffix(".__init__")


def _write_installed_packages() -> Path:
    """Records which packages are installed ones, because freezing puts them beside the application's own."""
    modules = pkgutil.iter_modules([*CONF["pathex"], *sys.path])
    names = [one.name for one in modules if is_installation_path(getattr(one.module_finder, "path", ""))]
    file = Path(CONF["workpath"], FROZEN_LIST.name)
    file.write_text("\n".join(names), encoding="utf-8")
    return file


hiddenimports = list(_modules())
binaries = [(str(LIBRARY), "raftify_ffi")]
datas = [
    *collect_data_files("raftify_ffi", includes=["**/*.html", "**/*.css", "**/*.js"]),
    *copy_metadata("raftify_ffi"),  # frameworks find their adapters through its entry points
    (str(_write_installed_packages()), "raftify_ffi"),
]
