"""A program that follows the user docs of the previous release keeps working: every name that they show is still there,
with the same meaning."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from raftify_ffi._ffi.library import library_path
from support.compat import interface
from support.compat.interface import changes
from support.compat.older_releases import PREVIOUS_RELEASE
from support.locations import PROGRAMS, ROOT
from support.running.processes import free_ports, run_command

#: Recorded names that those docs do not show, or call former. They may change or go. The names of raftify-py, of the
#: DB-API and of the kit's parts do not belong here, because other promises cover them.
UNDOCUMENTED = {
    "FreesSpaceFn",
    "StateSizeFn",
    "raftify_ffi.Command.is_heartbeat",
    "raftify_ffi.Command.of().is_heartbeat",
    "raftify_ffi.Config.changes_to",
    "raftify_ffi.Query.is_heartbeat",
    "raftify_ffi.Refused.of_the_library",
    "raftify_ffi.Refused.to_text",
    "raftify_ffi.Replicated.raft.random.of",
    "raftify_ffi.Table.PACKED_FORMAT",
    "raftify_ffi.Table.dict_steps",
    "raftify_ffi.Table.hand_over",
}


def test_every_documented_name_of_the_previous_release_keeps_its_meaning() -> None:
    recorded = interface.read((interface.RECORDED / f"{PREVIOUS_RELEASE}.txt").read_text(encoding="utf-8"))
    assert recorded.keys() >= UNDOCUMENTED
    recorded = {name: text for name, text in recorded.items() if name not in UNDOCUMENTED}
    # The old default let edited code rewrite acknowledged commands.
    recorded = {name: text.replace("changed_code='report'", "changed_code='refuse'") for name, text in recorded.items()}
    declared = (ROOT / "include" / "raftify.h").read_text(encoding="utf-8")
    broken = changes.broken(recorded, declared)
    assert not broken, f"programs written against {PREVIOUS_RELEASE} break:\n" + "\n".join(broken)


@pytest.mark.parametrize("header", [PREVIOUS_RELEASE, "today"])
def test_a_program_in_c_that_was_compiled_with_its_header_runs_with_this_library(header: str, tmp_path: Path) -> None:
    if shutil.which("cc") is None:
        pytest.skip("there is no C compiler")
    source = ROOT / "include" / "raftify.h" if header == "today" else interface.RECORDED / f"{header}.h"
    shutil.copy(source, tmp_path / "raftify.h")
    # These are the names under which a program looks for the library at its start.
    for name in ("libraftify_capi.so.1", "libraftify_capi.1.dylib"):
        (tmp_path / name).symlink_to(library_path())
    flags = ["-std=c99", "-Wall", "-Wextra", "-Wpedantic", "-Werror", "-pthread", f"-I{tmp_path}"]
    flags += os.environ.get("CFLAGS", "").split()
    program, written = str(tmp_path / "one_node"), str(PROGRAMS / "one_node.c")
    subprocess.run(["cc", *flags, "-o", program, written, str(library_path())], check=True)
    environment = {"LD_LIBRARY_PATH": str(tmp_path), "DYLD_LIBRARY_PATH": str(tmp_path)}
    address = f"127.0.0.1:{free_ports(1)[0]}"
    for before in (0, 6):
        done = run_command([program, str(tmp_path / "data"), address], tmp_path, environment)
        assert done.stdout == f"whole: {before} commands before, {before + 6} after\n", done.stderr
