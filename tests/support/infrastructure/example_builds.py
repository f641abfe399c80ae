"""Builds the key-value store in each language, as its README says."""

import os
import re
import shutil
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import pytest

from raftify_ffi._ffi.library import library_path
from support.infrastructure.installed_library import install
from support.locations import ROOT
from support.plugins.skips import need
from support.running.example_clusters import Program
from support.running.processes import run_command

EXAMPLES = ROOT / "examples"
# The programs are built wherever the library is: also in a directory with a blank in its name.
PREFIX = "installed here"


def build(command: Sequence[str], directory: Path, environment: Mapping[str, str] | None = None) -> None:
    done = run_command(command, directory, {**os.environ, **(environment or {})}, timeout=1800)
    assert done.returncode == 0, done.stdout + done.stderr


def version(*command: str) -> tuple[int, ...]:
    """Returns the first version number in the output of a tool."""
    return tuple(map(int, re.findall(r"\d+(?:\.\d+)*", run_command(command, ROOT).stdout)[0].split(".")))


def c_static(out: Path) -> Program:
    build(["make", f"OUT={out}", "kv-static"], EXAMPLES / "c", install(out / PREFIX, static=True))
    return Program([str(out / "kv-static")])


def c_shared(out: Path) -> Program:
    build(["make", f"OUT={out}"], EXAMPLES / "c", install(out / PREFIX))
    return Program([str(out / "kv")])


def cpp(out: Path) -> Program:
    need("c++")
    build(["make", f"OUT={out}"], EXAMPLES / "cpp", install(out / PREFIX))
    return Program([str(out / "kv")])


def go_environment() -> dict[str, str]:
    """Returns the variables for a Go build, or skips the test."""
    need("go")
    if version("go", "version") < (1, 27):
        pytest.skip("Go is older than 1.27")
    # The compiled packages of Go's own library stay in the checkout, in the cache that the benches
    # use for other libraries.
    return {"GOCACHE": str(ROOT / "benches" / "out" / "peers" / "go" / "compiled")}


def go(out: Path) -> Program:
    build(["make", f"OUT={out}"], EXAMPLES / "go", {**go_environment(), **install(out / PREFIX)})
    return Program([str(out / "kv")])


def java(out: Path) -> Program:
    """Uses the first JDK of version 25 or newer: in JAVA_HOME, on the PATH, or where Linux systems
    put them."""
    homes = [Path(os.environ.get("JAVA_HOME", "/nowhere")) / "bin", *Path("/usr/lib/jvm").glob("*/bin")]
    if on_path := shutil.which("javac"):
        homes.insert(1, Path(on_path).parent)
    for tools in map(str, homes):
        if Path(tools, "javac").exists() and version(f"{tools}/javac", "-version") >= (25,):
            flags = ["--release", "25", "-Xlint:all", "-Werror"]
            build([f"{tools}/javac", *flags, "-d", str(out), "Kv.java"], EXAMPLES / "java")
            command = [f"{tools}/java", "--enable-native-access=ALL-UNNAMED", "-Xmx128m", "-cp", str(out), "Kv"]
            return Program(command, {"RAFTIFY_LIBRARY": str(library_path())})
    pytest.skip("there is no JDK of version 25 or newer")


def node(out: Path) -> Program:
    need("node", "npm")
    if version("node", "--version") < (26,):
        pytest.skip("Node.js is older than 26")
    program = out / "node"
    shutil.copytree(EXAMPLES / "node", program, ignore=shutil.ignore_patterns("node_modules"))
    build(["npm", "ci", "--no-audit", "--no-fund"], program, {"npm_config_cache": str(out / "npm")})
    return Program(["node", str(program / "kv.js")], {"RAFTIFY_LIBRARY": str(library_path())})


_built: dict[str, Program] = {}


def built(make: Callable[[Path], Program], directories: pytest.TempPathFactory) -> Program:
    """Builds a program once for all tests of this process."""
    name = make.__name__
    if name not in _built:
        _built[name] = make(directories.mktemp(name))
    return _built[name]
