"""Runs programs on the previous release, which `make test-older` builds."""

import os
import sys
from pathlib import Path

from raftify_ffi._ffi.library import PATH_VARIABLE
from support.locations import PROGRAMS
from support.plugins.skips import not_applicable
from support.running.processes import run_command

#: The commit of the only release that may share a cluster with this one.
PREVIOUS_RELEASE = "afa13a8"


def older_environment() -> dict[str, str]:
    """Returns the environment variables with which a program uses the previous release."""
    releases = os.environ.get("RAFTIFY_OLDER")
    if not releases:
        not_applicable("make test-older builds the previous release")
    package = Path(releases, PREVIOUS_RELEASE, "raftify_ffi")
    older = {**os.environ, "PYTHONPATH": str(package.parent)}
    older.pop(PATH_VARIABLE, None)  # the release loads its own library
    imported = run_command([sys.executable, "-c", "import raftify_ffi; print(*raftify_ffi.__path__)"], PROGRAMS, older)
    assert imported.stdout.strip() == str(package), imported.stderr
    return older
