"""What `make dist` has put in `dist/release`, as its users get it: wheels for a package index, and
archives for programs in other languages.

`make test-dist` makes them and runs these tests, in the environment that has its C compiler.
"""

import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import tarfile
import zipfile
from dataclasses import dataclass
from pathlib import Path

import pytest

from raftify_ffi._ffi.library import lib
from support.infrastructure.installed_library import ROOT, TARGET, example
from support.infrastructure.wheels import NOTICES, installed, new_environment, smoke
from support.plugins.skips import need, not_applicable
from support.running.example_clusters import Cluster, Program, is_answer, is_ok
from support.running.processes import free_ports, run_command

RELEASE = ROOT / "dist" / "release"


@dataclass(frozen=True)
class Target:
    machine: str
    libc: str

    def __str__(self) -> str:
        return f"{self.machine}-unknown-linux-{self.libc}"

    def wheel(self) -> Path:
        kind = {"gnu": "manylinux", "musl": "musllinux"}[self.libc]
        return self._made(f"raftify_ffi-*-py3-none-{kind}*_{self.machine}.whl")

    def archive(self) -> Path:
        return self._made(f"raftify-*-{self}.tar.gz")

    def _made(self, name: str) -> Path:
        made = sorted(RELEASE.glob(name))
        if not made:
            not_applicable(f"make dist has made nothing for {self}")
        return made[-1]

    def compiler(self) -> list[str]:
        """Returns a C compiler for this system: that of `make dist`, which has one for all of them."""
        if (self.machine, self.libc) == (platform.machine(), "gnu"):
            return ["cc"]
        return [sys.executable, "-m", "ziglang", "cc", "-target", f"{self.machine}-linux-{self.libc}"]

    def emulator(self) -> list[str]:
        """Returns the words before a program of this system that is to run here."""
        if self.machine == platform.machine():
            return []
        for name in (f"qemu-{self.machine}", f"qemu-{self.machine}-static"):
            if found := shutil.which(name):
                return [found, "-L", f"/usr/{self.machine}-linux-gnu"]
        pytest.skip(f"qemu-{self.machine} is not installed")


TARGETS = [Target(machine, libc) for machine in ("x86_64", "aarch64") for libc in ("gnu", "musl")]
pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(1800)]  # they link, and some run in an emulator
each_target = pytest.mark.parametrize("target", TARGETS, ids=str)


@pytest.fixture
def prefix(target: Target, tmp_path: Path) -> Path:
    with tarfile.open(target.archive()) as archive:
        archive.extractall(tmp_path, filter="data")
    (made,) = tmp_path.iterdir()
    return made


@each_target
def test_its_library_needs_nothing_that_an_old_system_has_not(target: Target, prefix: Path) -> None:
    need("readelf")
    library = prefix / "lib" / "libraftify_capi.so"
    said = run_command(["readelf", "--dynamic", "--version-info", "--wide", str(library)], prefix).stdout
    libraries = set(re.findall(r"\(NEEDED\).*\[(.*)\]", said))
    allowed = {"libc.so.6", "libm.so.6", "libdl.so.2", "libpthread.so.0", "librt.so.1", "libgcc_s.so.1"}
    assert libraries - {"ld-linux-x86-64.so.2", "ld-linux-aarch64.so.1"} <= (
        allowed if target.libc == "gnu" else {"libc.so"}
    )
    versions = {tuple(map(int, found.split("."))) for found in re.findall(r"\bGLIBC_([0-9.]+)", said)}
    assert versions if target.libc == "gnu" else not versions
    assert all(version <= (2, 17) for version in versions)


@each_target
def test_its_library_names_no_directory_of_the_machine_that_built_it(target: Target, prefix: Path) -> None:
    homes = [os.environ.get(f"{tool}_HOME", Path.home() / f".{tool.lower()}") for tool in ("CARGO", "RUSTUP")]
    for library in (prefix / "lib").glob("libraftify_capi.*"):
        held = library.read_bytes()
        named = [str(place) for place in (ROOT, TARGET, *homes) if os.fsencode(f"{place}/") in held]
        assert not named, library.name


@each_target
def test_its_wheel_and_its_archive_have_the_licence_notices(target: Target, prefix: Path) -> None:
    assert (prefix / "share" / "doc" / "raftify" / NOTICES.name).read_bytes() == NOTICES.read_bytes()
    with zipfile.ZipFile(target.wheel()) as wheel:
        (name,) = [name for name in wheel.namelist() if name.endswith(NOTICES.name)]
        assert wheel.read(name) == NOTICES.read_bytes()


@each_target
def test_the_example_in_c_that_lies_beside_it_is_a_cluster(target: Target, prefix: Path, tmp_path: Path) -> None:
    need("make", "pkg-config")
    loader = {"musl": f"/lib/ld-musl-{target.machine}.so.1", "gnu": "/"}[target.libc]
    if not Path(loader).exists():
        pytest.skip(f"{loader} is missing; install the musl package")
    found = {**os.environ, "PKG_CONFIG_PATH": str(prefix / "lib" / "pkgconfig")}
    source = prefix / "share" / "doc" / "raftify" / "examples" / "c"
    done = run_command(["make", f"OUT={tmp_path}", f"CC={shlex.join(target.compiler())}"], source, found, timeout=600)
    assert done.returncode == 0, done.stdout + done.stderr
    with Cluster([Program([*target.emulator(), str(tmp_path / "kv")])] * 3, tmp_path) as cluster:
        cluster.ask_until(1, "put colour blue", is_ok)
        assert cluster.ask_until(2, "get colour", is_answer) == "value blue"
        cluster.kill()
        cluster.start()
        assert cluster.ask_until(3, "get colour", is_answer) == "value blue"


@each_target
def test_statically_linked_program_runs(target: Target, prefix: Path, tmp_path: Path) -> None:
    need("pkg-config")
    if not (prefix / "lib" / "libraftify_capi.a").exists():
        pytest.skip("make dist had no linker for it")
    found = {**os.environ, "PKG_CONFIG_PATH": str(prefix / "lib" / "pkgconfig")}
    flags = run_command(["pkg-config", "--cflags", "--libs", "raftify-static"], tmp_path, found).stdout.split()
    (tmp_path / "sum.c").write_text(example(prefix, f"127.0.0.1:{free_ports(1)[0]}"))
    for more in [["-static"]] if target.libc == "musl" else [[], ["-static"]]:
        if target.libc == "gnu" and target.compiler() != ["cc"]:
            if more:
                continue  # this compiler has no static glibc
            more = ["-lunwind"]  # GCC links its unwinder by itself
        shutil.rmtree(tmp_path / "logs", ignore_errors=True)
        subprocess.run([*target.compiler(), "-o", "sum", "sum.c", *more, *flags], cwd=tmp_path, check=True)
        done = run_command([*target.emulator(), "./sum"], tmp_path)
        assert done.stdout == "the sum is 7\n", done.stderr


@each_target
def test_its_wheel_serves_in_a_fresh_environment(target: Target, tmp_path: Path) -> None:
    wheel = target.wheel()
    if (target.machine, target.libc) != (platform.machine(), "gnu" if platform.libc_ver()[0] == "glibc" else "musl"):
        not_applicable(f"the running Python cannot load a wheel for {target}")
    python = new_environment(sys.executable, tmp_path / "venv")
    done = run_command(
        [str(python), "-m", "pip", "install", "--disable-pip-version-check", str(wheel)], tmp_path, timeout=600
    )
    assert done.returncode == 0, done.stderr
    assert "raftify_ffi" in installed(python)
    smoke(python, tmp_path)


def test_the_wheel_for_apple_silicon_has_what_macos_needs_to_load_it(tmp_path: Path) -> None:
    wheel = next(RELEASE.glob("raftify_ffi-*-py3-none-macosx_*_arm64.whl"), None)
    if wheel is None:
        not_applicable("make dist has made nothing for Apple silicon")
    from macholib import MachO, SymbolTable, mach_o  # `make dist` installs it

    with zipfile.ZipFile(wheel) as archive:
        (name,) = [name for name in archive.namelist() if "raftify_capi" in name]
        assert any(file.endswith(NOTICES.name) for file in archive.namelist())
        library = MachO.MachO(archive.extract(name, tmp_path))
    (image,) = library.headers
    commands = {load.cmd: (command, data) for load, command, data in image.commands}

    assert name == "raftify_ffi/libraftify_capi.1.dylib"
    assert commands[mach_o.LC_ID_DYLIB][1].rstrip(b"\0") == b"@rpath/libraftify_capi.1.dylib"
    assert mach_o.CPU_TYPE_NAMES[image.header.cputype] == "ARM64"
    assert mach_o.LC_CODE_SIGNATURE in commands, "Apple silicon loads no unsigned code"
    oldest_macos = commands[mach_o.LC_BUILD_VERSION][0].minos >> 16
    assert f"macosx_{oldest_macos}_0_" in wheel.name

    needed = [path for _, _, path in image.walkRelocatables()]
    assert needed and all(path.startswith("/usr/lib/") for path in needed)
    assert len(needed) == len(set(needed)), "macOS rejects a library that is linked twice"

    exported = {symbol.decode().removeprefix("_") for _, symbol in SymbolTable.SymbolTable(library).extdefsyms}
    assert {name for name in dir(lib) if name.startswith("raftify_")} <= exported
