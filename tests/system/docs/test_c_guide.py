"""Compiles and runs the program of "Use it from C" against the library that the package has loaded."""

import os
from pathlib import Path

from raftify_ffi._ffi.library import library_path
from support.locations import ROOT
from support.plugins.skips import need
from support.running.cli_runner import environment_with_scripts
from support.running.doc_examples import blocks
from support.running.processes import free_ports, run_command

PAGE = ROOT / "docs" / "bytes-and-c.md"


def text_of(directive: str) -> str:
    return "".join(block.text for block in blocks(PAGE) if block.directive == directive)


def check_program(script: str, directory: Path, environment: dict[str, str]) -> None:
    need("cc")
    (port,) = free_ports(1)
    program = text_of("save sum.c").replace("7001", str(port)).replace("RAFTIFY_TIMEOUT_DEFAULT", "60000")
    (directory / "sum.c").write_text(program)
    script = script.replace("cc ", "cc -std=c99 -Wall -Wextra -Wpedantic -Werror ")
    done = run_command(["sh", "-ec", script], directory, environment)
    assert (done.returncode, done.stdout) == (0, text_of("output")), done.stderr


def test_the_program_compiles_without_warnings_and_prints_what_the_guide_shows(tmp_path: Path) -> None:
    check_program(text_of("build and run"), tmp_path, environment_with_scripts())


def test_the_program_also_builds_with_pkg_config(tmp_path: Path) -> None:
    need("pkg-config")
    prefix = tmp_path / "prefix"
    installed = run_command([str(ROOT / "packaging" / "lay_out.sh"), str(prefix), str(library_path())], tmp_path)
    assert installed.returncode == 0, installed.stderr

    paths = {"PKG_CONFIG_PATH": str(prefix / "lib" / "pkgconfig"), "LD_LIBRARY_PATH": str(prefix / "lib")}
    check_program(text_of("build with pkg-config") + "./sum; ./sum", tmp_path, os.environ | paths)
