"""Programs that were written for a recorded commit keep working: no name that they use has gone or
changed its meaning."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import interface
import pytest
from interface import changes
from locations import PROGRAMS, ROOT
from processes import free_ports, run_command

from raftify_ffi._ffi.library import library_path

RECORDED = sorted(file.stem for file in interface.RECORDED.glob("*.txt"))
#: Release 0.3.0 gave `TimerInfo` a tenth field. Its programs unpack ten, so that cannot be undone.
CHANGED_SINCE = {"f1f01b3": "tuple raftify_ffi.kit.TimerInfo"}


def test_there_is_an_interface_that_is_promised() -> None:
    assert {"6caa62d", "5ebaf16", "f1f01b3", "57dec56", "9f031a1"} <= set(RECORDED)


@pytest.mark.parametrize("commit", RECORDED)
def test_what_was_written_against_it_finds_every_name_as_it_was(commit: str) -> None:
    recorded = interface.read((interface.RECORDED / f"{commit}.txt").read_text(encoding="utf-8"))
    recorded.pop(CHANGED_SINCE.get(commit), None)
    declared = (ROOT / "include" / "raftify.h").read_text(encoding="utf-8")
    broken = changes.broken(recorded, declared)
    assert not broken, f"programs written against {commit} break:\n" + "\n".join(broken)


@pytest.mark.parametrize("header", [*RECORDED, "today"])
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


@pytest.mark.parametrize(
    ("before", "now", "said"),
    [
        ("(a, b=1)", "(a, b=1, c=2, *, d=3)", []),
        ("(a, b=1)", "(a=0, *, b=1)", ["argument 2 (b) has to be given by name"]),
        ("(a, b=1)", "(a, b=2)", ["b is 2 where it is left out"]),
        ("(a, b=1)", "(a, b)", ["wants an argument b"]),
        ("(a, b)", "(b, a)", ["argument 1 was a, and is b", "argument 2 was b, and is a"]),
        ("(a)", "(a, *, b)", ["wants an argument b"]),
        ("(a, *, b=1)", "(a)", ["there is no argument b"]),
        ("(a, /)", "(b, /, c=1)", []),
        ("(*a)", "(b=1, *a)", ["takes no more arguments by their places"]),
        ("(**a)", "(b=1)", ["takes no more arguments by name"]),
        ("await (a)", "(a)", ["cannot be awaited any more"]),
        ("(a)", "attribute", ["cannot be called any more"]),
        ("attribute", "= 3", []),
        ("attribute", "()", ["is something else"]),
        ("= 3", "= 4", ["is something else"]),
        ("= name, queue", "= name, queue, next", ["is something else"]),
        ("= name, queue", "= queue, name", ["is something else"]),
        ("instance of dict", "attribute", ["is something else"]),
        ("attribute", "instance of dict", []),
        ("class (A, B)", "class (B, A, C)", []),
        ("class (A, B)", "class (B)", ["is no A any more"]),
        ("class (A) abstract a", "class (A) abstract a, b", ["wants a method b of classes that derive from it"]),
        ("option json, table", "option json, table, yaml", []),
        ("option json, table", "option json", ["no longer: table"]),
        ("option text", "option text, required", ["is new: required"]),
        ("option seconds, else 5.0", "option seconds, else 9.0", ["no longer: else 5.0", "is new: else 9.0"]),
        ("struct: size int", "struct: size int, more int", []),
        ("struct of 4 bytes: a int", "struct of 8 bytes: a int, b int", ["lies in memory in another way"]),
        ("function int(*)()", "function int(*)(int)", ["is something else"]),
    ],
)
def test_what_a_program_would_trip_over_is_told_from_what_was_added(before: str, now: str, said: list[str]) -> None:
    assert list(changes.differences(before, now)) == said
