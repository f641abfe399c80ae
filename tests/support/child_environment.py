"""The environment of the Python processes that tests start."""

from __future__ import annotations

import os
from pathlib import Path

from locations import SUPPORT

import raftify_ffi

PACKAGE = Path(raftify_ffi.__file__).resolve().parent


def environment() -> dict[str, str]:
    # The program of a test uses the same package as the tests: the installed one, or that of the
    # source tree.
    path = os.pathsep.join([str(SUPPORT), str(PACKAGE.parent), os.environ.get("PYTHONPATH", "")])
    return {**os.environ, "PYTHONPATH": path}
