"""What `make install` leaves, for tests of programs in other languages."""

import os
import re
from pathlib import Path

from raftify_ffi._ffi.library import library_path
from support.locations import ROOT
from support.plugins.skips import need
from support.running.processes import run_command

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))


def install(prefix: Path, *, static: bool = False, destdir: Path | None = None) -> dict[str, str]:
    """Installs the library that these tests use. Returns the variables with which pkg-config finds
    it there."""
    need("make", "cc", "pkg-config")
    # The library of the package that is installed in the environment of the tests is used as it is.
    options = [f"SHARED_LIB={library_path()}", "-o", str(TARGET / "wheel" / ".built"), "STATIC=no"]
    if static:
        need("cargo", "objcopy")
        # The release profile is used where the library has been built with it already. To optimise
        # the whole library again, for the static one, would take minutes.
        profile = os.environ.get("RAFTIFY_TEST_PROFILE", "debug")
        library = TARGET / "unoptimised" / "libraftify_capi.a"
        options[-1:] = ["STATIC=yes", f"PROFILE={profile}", f"STATIC_LIB={library}", "RUSTCFLAGS=-C opt-level=0"]
    places = [f"PREFIX={prefix}", f"DESTDIR={destdir or ''}"]
    done = run_command(["make", *options, "install", *places], ROOT, timeout=1800)
    assert done.returncode == 0, done.stdout + done.stderr
    return {"PKG_CONFIG_PATH": str(prefix / "lib" / "pkgconfig")}


def example(prefix: Path, address: str) -> str:
    """Returns the program at the head of the installed header, with another address."""
    header = (prefix / "include" / "raftify.h").read_text(encoding="utf-8")
    found = re.search(r"^ \*   #include.*^ \*   }$", header, re.MULTILINE | re.DOTALL)
    assert found is not None
    program = re.sub(r"^ \* {0,3}", "", found.group(), flags=re.MULTILINE)
    mine = '"127.0.0.1:7001", 14'
    assert mine in program
    return program.replace(mine, f'"{address}", {len(address)}')
