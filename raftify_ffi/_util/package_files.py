"""Where the package's files are: in an installation, in the source tree, or in a program that PyInstaller has frozen."""

import sys
from pathlib import Path
from typing import Final

PACKAGE_DIR: Final = Path(__file__).resolve().parents[1]
#: The prefix of the package's files in tracebacks and log records. In a frozen program it is relative, unlike `__file__`.
CODE_PREFIX: Final = sys._getframe().f_code.co_filename.removesuffix("_util/package_files.py")
#: The library has the name that linked programs look for, with its ABI version, because a wheel cannot contain links.
LIBRARY: Final = PACKAGE_DIR / ("libraftify_capi.1.dylib" if sys.platform == "darwin" else "libraftify_capi.so.1")
IS_FROZEN: Final = bool(getattr(sys, "frozen", False))
