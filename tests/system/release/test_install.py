"""`make install` as a stranger uses it: a program in another directory, which knows only the header, is
built with pkg-config and with CMake."""

import os
import re
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path

import pytest

from support.infrastructure.installed_library import ROOT, TARGET, example, install
from support.plugins.skips import need
from support.running.processes import free_ports, run_command

# The static library is built once, by the process that also builds the example in C with it.
pytestmark = [
    pytest.mark.xdist_group("cargo"),
    pytest.mark.hangs_after(600),  # they compile
    pytest.mark.deep,
    pytest.mark.skipif(sys.platform != "linux", reason="there is no static library on this system"),
]


@pytest.fixture(scope="module")
def prefix(tmp_path_factory: pytest.TempPathFactory) -> Path:
    made = tmp_path_factory.mktemp("installed") / "first"
    install(made, static=True)
    # It finds itself, wherever it is moved.
    return made.rename(made.with_name("moved here"))


def run(command: list[str], directory: Path, environment: Mapping[str, str] | None = None) -> str:
    done = run_command(command, directory, {**os.environ, **(environment or {})}, timeout=600)
    assert done.returncode == 0, f"{command}: {done.returncode}\n{done.stdout}\n{done.stderr}"
    return done.stdout


@pytest.mark.parametrize(
    ("package", "more"),
    [("--libs raftify", ""), ("--libs raftify-static", ""), ("--static --libs raftify", "-static")],
    ids=["shared", "static", "all static"],
)
def test_the_example_of_the_header_is_built_with_pkg_config(
    prefix: Path, tmp_path: Path, package: str, more: str
) -> None:
    (tmp_path / "sum.c").write_text(example(prefix, f"127.0.0.1:{free_ports(1)[0]}"))
    found = {"PKG_CONFIG_PATH": str(prefix / "lib" / "pkgconfig")}
    run(["sh", "-c", f"eval cc -o sum sum.c {more} $(pkg-config --cflags {package})"], tmp_path, found)
    loaded = {"LD_LIBRARY_PATH": str(prefix / "lib")} if "static" not in package else None
    assert run(["./sum"], tmp_path, loaded) == "the sum is 7\n"
    # The second time the sum is that of both.
    assert run(["./sum"], tmp_path, loaded) == "the sum is 14\n"


PROJECT = """
cmake_minimum_required(VERSION 4.4)
project(sum C CXX)
set(CMAKE_C_STANDARD 23)
set(CMAKE_CXX_STANDARD 23)
# The installed files also work in a project with older policies.
block(SCOPE_FOR POLICIES)
  cmake_policy(VERSION 3.13)
  find_package(raftify 0.1 REQUIRED)
endblock()
add_executable(shared sum.c)
target_link_libraries(shared raftify::raftify)
add_executable(static sum.c)
target_link_libraries(static raftify::static)
add_executable(kv kv.cpp)
target_link_libraries(kv raftify::raftify)
"""


def test_the_examples_are_built_with_cmake(prefix: Path, tmp_path: Path) -> None:
    need("cmake", "c++")
    (tmp_path / "sum.c").write_text(example(prefix, f"127.0.0.1:{free_ports(1)[0]}"))
    (tmp_path / "CMakeLists.txt").write_text(PROJECT)
    shutil.copy(ROOT / "examples" / "cpp" / "kv.cpp", tmp_path)
    run(["cmake", "-S", ".", "-B", "built", f"-DCMAKE_PREFIX_PATH={prefix}"], tmp_path)
    run(["cmake", "--build", "built"], tmp_path)
    assert run(["built/shared"], tmp_path) == "the sum is 7\n"
    assert run(["built/static"], tmp_path) == "the sum is 14\n"
    asked = run_command([str(tmp_path / "built" / "kv")], tmp_path)
    assert (asked.returncode, "ID DIRECTORY PORT" in asked.stderr) == (2, True), asked


def test_the_static_library_shows_the_functions_of_the_header_and_no_others(prefix: Path, tmp_path: Path) -> None:
    need("nm")
    listed = run(["nm", "--defined-only", "--extern-only", "--format=posix", "libraftify_capi.a"], prefix / "lib")
    shown = {line.split()[0] for line in listed.splitlines() if " " in line}
    shared = run(["nm", "-D", "--defined-only", "--format=posix", "libraftify_capi.so"], prefix / "lib")
    assert shown == {line.split()[0] for line in shared.splitlines() if not line.startswith("raftify_sql_")}
    # A program may have an LMDB and an SQLite of its own.
    (tmp_path / "own.c").write_text(
        "#include <raftify.h>\n"
        "int mdb_env_create(void **env) { (void)env; return 42; }\n"
        "int sqlite3_initialize(void) { return 42; }\n"
        "int main(void) { return mdb_env_create(0) != 42 || raftify_abi_version() != RAFTIFY_ABI_VERSION; }\n"
    )
    found = {"PKG_CONFIG_PATH": str(prefix / "lib" / "pkgconfig")}
    run(["sh", "-c", "eval cc -o own own.c $(pkg-config --cflags --libs raftify-static)"], tmp_path, found)
    run(["./own"], tmp_path)


def test_the_library_builds_without_sql_and_keeps_every_public_function(prefix: Path, tmp_path: Path) -> None:
    need("nm")
    # In the usual target directory, this build would replace the library that other tests load.
    target = TARGET / "without-sql"
    build = "cargo rustc --locked --package raftify-capi --crate-type cdylib --no-default-features --features interop"
    run([*build.split(), f"--target-dir={target}"], ROOT, {"CARGO_PROFILE_DEV_OPT_LEVEL": "0"})

    def symbols(directory: Path, *options: str) -> set[str]:
        listed = run(["nm", "--defined-only", "--format=just-symbols", *options, "libraftify_capi.so"], directory)
        return set(listed.split())

    public = {name for name in symbols(prefix / "lib", "-D") if not name.startswith("raftify_sql_")}
    assert symbols(target / "debug", "-D") == public
    assert not [name for name in symbols(target / "debug") if "sqlite" in name]
    (tmp_path / "sum.c").write_text(example(prefix, f"127.0.0.1:{free_ports(1)[0]}"))
    run(["cc", "-o", "sum", "sum.c", f"-I{prefix}/include", f"-L{target}/debug", "-lraftify_capi"], tmp_path)
    (tmp_path / "libraftify_capi.so.1").symlink_to(target / "debug" / "libraftify_capi.so")
    assert run(["./sum"], tmp_path, {"LD_LIBRARY_PATH": str(tmp_path)}) == "the sum is 7\n"


def test_manual_and_examples_are_installed_and_lead_to_each_other(prefix: Path, tmp_path: Path) -> None:
    manual = prefix / "share" / "doc" / "raftify"
    tracked = run_command(["git", "ls-files", "docs", "examples"], ROOT)
    if tracked.returncode == 0:
        sources = {name for name in tracked.stdout.split() if not name.endswith((".gitignore", ".clang-format"))}
        there = {str(path.relative_to(manual)) for path in manual.rglob("*") if path.is_file()}
        assert {name for name in there if name.startswith(("docs/", "examples/"))} == sources
    # What only those need who change the library is in the sources alone.
    absent = ("CONTRIBUTING.md", "benches/", "fuzz/", "interop/", "tests/")
    for page in manual.rglob("*.md"):
        for target in re.findall(r"\]\(([^)#:]+)(?:#[^)]*)?\)", page.read_text(encoding="utf-8")):
            if not target.lstrip("./").startswith(absent):
                assert (page.parent / target).exists(), f"{page.relative_to(manual)} links to {target}"
    found = {"PKG_CONFIG_PATH": str(prefix / "lib" / "pkgconfig")}
    run(["make", f"OUT={tmp_path}"], manual / "examples" / "c", found)
    asked = run_command([str(tmp_path / "kv")], tmp_path)
    assert (asked.returncode, "ID DIRECTORY PORT" in asked.stderr) == (2, True), asked


def test_a_package_is_made_with_destdir_and_programs_of_the_first_release_find_the_library(tmp_path: Path) -> None:
    install(Path("/usr/raftify"), destdir=tmp_path)
    place = tmp_path / "usr" / "raftify"
    names = {path.name for path in (place / "lib").glob("libraftify_capi*")}
    assert names == {"libraftify_capi.so", "libraftify_capi.so.0", "libraftify_capi.so.1"}
