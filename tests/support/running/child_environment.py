"""The environment of the Python processes that tests start."""

import os
from pathlib import Path

import raftify_ffi
from support.locations import TESTS

PACKAGE = Path(raftify_ffi.__file__).resolve().parent


def environment() -> dict[str, str]:
    # The program of a test uses the same package as the tests: the installed one, or that of the
    # source tree.
    path = os.pathsep.join([str(TESTS), str(PACKAGE.parent), os.environ.get("PYTHONPATH", "")])
    return {**os.environ, "PYTHONPATH": path}
