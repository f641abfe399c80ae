"""The package as a user installs it: the wheel on every supported Python, outside the source
tree, and `pip install` from the sdist and from a git repository.

The wheel is the one that `make wheel` left in `dist/`. Without it these tests are skipped, because
building one takes minutes.
"""

import os
import re
import shutil
import subprocess
import sys
import tarfile
import zipfile
from collections.abc import Iterator
from email.parser import HeaderParser
from importlib.metadata import distributions, version
from pathlib import Path, PurePosixPath

import pytest

import raftify_ffi
from raftify_ffi._util.package_files import LIBRARY
from support.infrastructure.installed_library import example
from support.infrastructure.wheels import NOTICES, PATIENCE, built_wheel, installed, new_environment, run, smoke
from support.locations import ROOT
from support.plugins.skips import need, not_applicable
from support.running.processes import free_ports, run_command

PYTHONS = ["3.15", "3.15t"]
#: Everything that a plain install brings along.
NEEDED = {
    "cffi",
    "pycparser",
    "msgspec",
    "click",
    "rich",
    "markdown_it_py",
    "mdurl",
    "pygments",
    "typing_extensions",
    "raftify_ffi",
    "pip",
    "setuptools",
}


@pytest.fixture(scope="module")
def wheel() -> Path:
    return built_wheel()


# ---- what is in the wheel


def test_the_wheel_is_one_for_every_python_of_its_platform(wheel: Path) -> None:
    assert re.fullmatch(r"raftify_ffi-[0-9.]+-py3-none-(linux|manylinux|macosx)\w+\.whl", wheel.name), wheel.name
    with zipfile.ZipFile(wheel) as archive:
        names = archive.namelist()
        (described,) = [name for name in names if name.endswith(".dist-info/WHEEL")]
        facts = HeaderParser().parsestr(archive.read(described).decode())
    assert facts["Root-Is-Purelib"] == "false"
    assert (facts["Tag"] or "").startswith("py3-none-")
    package = {name for name in names if name.startswith("raftify_ffi/")}
    others = {name for name in names if ".dist-info/" not in name} - package
    assert others == {"_raftify_pytest.py"}, "nothing but the package and its pytest plugin"
    assert {"raftify_ffi/py.typed", "raftify_ffi/_native.py"} <= package
    kinds = {PurePosixPath(name).suffix for name in package}
    assert kinds <= {".py", ".typed", LIBRARY.suffix, ".h", ".hpp", ".html", ".css", ".js"}, kinds
    page = {f"raftify_ffi/demo/{name}" for name in ("page.html", "page.css", "page.js", "drawings.js")}
    assert page <= package, "raftify_cli demo shows its page"
    assert {f"raftify_ffi/_monitor/{name}" for name in ("page.html", "page.css", "page.js", "base.css")} <= package
    assert [name for name in package if "raftify_capi" in name] == [f"raftify_ffi/{LIBRARY.name}"]
    assert {"raftify_ffi/include/raftify.h", "raftify_ffi/include/raftify.hpp"} <= package


def test_the_wheel_registers_its_hook_with_pyinstaller(wheel: Path) -> None:
    (distribution,) = distributions(path=[str(wheel)])
    (entry_point,) = distribution.entry_points.select(group="pyinstaller40", name="hook-dirs")
    (directory,) = entry_point.load()()
    assert Path(directory, "hook-raftify_ffi.py").is_file()


def test_the_wheel_has_the_description_for_a_package_index(wheel: Path) -> None:
    (distribution,) = distributions(path=[str(wheel)])
    assert (ROOT / "packaging" / "description.md").read_text() in distribution.read_text("METADATA")


def test_the_wheel_has_our_licences_and_those_of_the_linked_code(wheel: Path) -> None:
    (distribution,) = distributions(path=[str(wheel)])
    assert set(distribution.metadata.get_all("License-File")) == {"LICENSE-APACHE", "LICENSE-MIT", NOTICES.name}
    assert distribution.read_text(f"licenses/{NOTICES.name}") == NOTICES.read_text(encoding="utf-8")


def test_a_plain_install_has_what_the_command_line_needs(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        (described,) = [name for name in archive.namelist() if name.endswith(".dist-info/METADATA")]
        facts = HeaderParser().parsestr(archive.read(described).decode())
    needed = [line for line in facts.get_all("Requires-Dist", []) if "extra ==" not in line]
    assert [line.partition(">=")[0] for line in needed] == ["cffi", "msgspec", "click", "rich"]
    for_tests = [line for line in facts.get_all("Requires-Dist", []) if line.endswith('extra == "testing"')]
    assert [re.split("[>;]", line)[0] for line in for_tests] == ["pytest", "pytest-asyncio"]
    assert facts["Requires-Python"] == f">={PYTHONS[0]}"
    assert facts["Version"] == version("raftify_ffi") == raftify_ffi.__version__


@pytest.fixture(scope="module")
def library(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("library")
    with zipfile.ZipFile(wheel) as archive:
        return Path(archive.extract(f"raftify_ffi/{LIBRARY.name}", directory))


@pytest.mark.skipif(sys.platform != "linux", reason="reads ELF symbols with nm")
def test_the_library_exports_the_functions_of_the_headers_and_no_others(library: Path) -> None:
    need("nm")
    listed = run(["nm", "-D", "--defined-only", "--format=posix", str(library)], ROOT)
    exported = {line.split()[0] for line in listed.splitlines()}
    headers = (ROOT / "include" / "raftify.h").read_text() + (ROOT / "capi" / "raftify_sql.h").read_text()
    header = re.sub(r"/\*.*?\*/", "", headers, flags=re.DOTALL)
    assert exported == set(re.findall(r"\b(raftify_\w+)\(", header))


def test_nothing_of_upstreams_is_in_the_library(library: Path) -> None:
    assert "nothing of upstream's" in run([str(ROOT / "interop" / "check_symbols.sh"), str(library)], ROOT)


# ---- where it runs


@pytest.mark.deep
@pytest.mark.hangs_after(1800)  # it may download that Python
@pytest.mark.parametrize("name", PYTHONS)
def test_the_wheel_serves_on_every_supported_python(wheel: Path, tmp_path: Path, name: str) -> None:
    found = run_command([str(ROOT / ".ci" / "python"), "--install", name], ROOT, timeout=PATIENCE)
    if found.returncode:
        pytest.skip(found.stderr.strip())
    python = new_environment(found.stdout.strip(), tmp_path / "venv")
    run([str(python), "-m", "pip", "install", "--quiet", "--disable-pip-version-check", str(wheel)], tmp_path)
    assert installed(python) <= NEEDED
    smoke(python, tmp_path)
    assert run([str(python.parent / "raftify_cli"), "version"], tmp_path).strip() == raftify_ffi.__version__


@pytest.mark.deep
@pytest.mark.hangs_after(1800)
def test_the_release_check_accepts_only_a_wheel_whose_library_loads(wheel: Path, tmp_path: Path) -> None:
    check = str(ROOT / "packaging" / "check_wheel.sh")
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    assert "served from" in run([check, wheel.name], wheel.parent, environment)

    with zipfile.ZipFile(wheel) as intact, zipfile.ZipFile(tmp_path / wheel.name, "w") as broken:
        for name in intact.namelist():
            broken.writestr(name, b"" if name.endswith(LIBRARY.name) else intact.read(name))
    done = subprocess.run([check, wheel.name], cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert done.returncode != 0
    assert LIBRARY.name in done.stderr


@pytest.mark.deep
@pytest.mark.parametrize("name", ["with two spaces", "Zoë's, (old)"])
def test_c_and_cpp_programs_link_to_the_installed_wheel(wheel: Path, tmp_path: Path, name: str) -> None:
    need("cc", "c++")
    python = new_environment(sys.executable, tmp_path / name)
    run([str(python), "-m", "pip", "install", "--quiet", "--no-compile", str(wheel)], tmp_path)
    (package,) = tmp_path.glob("*/lib/*/site-packages/raftify_ffi")
    (tmp_path / "sum.c").write_text(example(package, f"127.0.0.1:{free_ports(1)[0]}"))
    shutil.copy(ROOT / "examples" / "cpp" / "kv.cpp", tmp_path)

    script = """
        raftify_cli build-flags | xargs cc -o sum sum.c
        ./sum
        eval "c++ -std=c++23 -c kv.cpp $(raftify_cli build-flags --cflags)"
        eval "c++ -pthread -o kv kv.o $(raftify_cli build-flags --libs)"
    """
    assert run(["sh", "-ec", script], tmp_path, {"PATH": f"{python.parent}:{os.environ['PATH']}"}) == "the sum is 7\n"
    assert "ID DIRECTORY PORT" in run_command(["./kv"], tmp_path).stderr


# ---- from source


def without_protoc() -> dict[str, str]:
    """Returns this environment without protoc, neither named nor on the PATH, as many users have
    it."""
    environment = {name: value for name, value in os.environ.items() if name != "PROTOC"}
    directories = environment.get("PATH", os.defpath).split(os.pathsep)
    kept = [directory for directory in directories if not (Path(directory) / "protoc").exists()]
    environment["PATH"] = os.pathsep.join(kept)
    for tool in ("cargo", "cc"):
        if shutil.which(tool, path=environment["PATH"]) is None:
            pytest.skip(f"{tool} lies beside a protoc here")
    return environment


#: The sdist is made once, in the process of everything else that cargo builds.
from_sdist = pytest.mark.xdist_group("cargo")


@pytest.fixture(scope="module")
def sdist(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("sdist")
    run([sys.executable, "-m", "build", "--sdist", "--outdir", str(directory), str(ROOT)], directory, without_protoc())
    (made,) = directory.glob("raftify_ffi-*.tar.gz")
    return made


@from_sdist
@pytest.mark.deep
def test_the_sdist_holds_all_that_a_build_needs_and_nothing_that_was_built(sdist: Path) -> None:
    with tarfile.open(sdist) as archive:
        names = {name.partition("/")[2] for name in archive.getnames()}
    assert {
        "Cargo.toml", "Cargo.lock", "LICENSE-MIT", "LICENSE-APACHE", "README.md", "include/raftify.h", "setup.py",
        "engine/Cargo.toml", "capi/Cargo.toml", "interop/Cargo.toml", "raftify_ffi/py.typed",
        "LICENSE-THIRD-PARTY", "packaging/description.md",
    } <= names  # fmt: skip
    built = {
        name for name in names if name.endswith((".so", ".so.1", ".pyc", "_native.py")) or "target" in name.split("/")
    }
    assert built == set()


def build_quickly(place: Path) -> None:
    """Lets cargo not optimise the package in this directory, which would take minutes. `make wheel`
    has built a release of the same sources, and their dependencies are taken from there."""
    (place / ".cargo").mkdir()
    (place / ".cargo" / "config.toml").write_text(
        "".join(
            f"[profile.release.package.{crate}]\nopt-level = 0\n"
            for crate in ("raftify-core", "raftify-engine", "raftify-sqlite", "raftify-capi")
        )
    )


@pytest.fixture(scope="module")
def from_source(sdist: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Returns the Python of an environment where `pip install .` ran in the unpacked sdist, with
    nothing but Rust, a C compiler and Python.

    The sdist is unpacked where cargo finds it again, so that only changed sources are compiled.
    """
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
    place = target / "sdist"
    shutil.rmtree(place, ignore_errors=True)
    place.mkdir(parents=True)
    with tarfile.open(sdist) as archive:
        archive.extractall(place, filter="data")
    (source,) = place.iterdir()
    build_quickly(place)
    python = new_environment(sys.executable, tmp_path_factory.mktemp("from-source") / "venv")
    environment = {**without_protoc(), "CARGO_TARGET_DIR": str(target)}
    run([str(python), "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "."], source, environment)
    yield python
    shutil.rmtree(place, ignore_errors=True)


@from_sdist
@pytest.mark.deep
def test_pip_install_builds_from_source_with_rust_cc_and_python_alone(from_source: Path, tmp_path: Path) -> None:
    assert installed(from_source) <= NEEDED
    smoke(from_source, tmp_path)


@from_sdist
@pytest.mark.hangs_after(1800)
@pytest.mark.deep
def test_pip_install_takes_the_address_of_a_git_repository(tmp_path: Path) -> None:
    if run_command(["git", "rev-parse", "HEAD"], ROOT).returncode:
        not_applicable("these sources lie in no git repository")
    # pip clones it below the directory for temporary files.
    build_quickly(tmp_path)
    python = new_environment(sys.executable, tmp_path / "venv")
    target = os.environ.get("CARGO_TARGET_DIR", str(ROOT / "target"))
    environment = {**without_protoc(), "CARGO_TARGET_DIR": target, "TMPDIR": str(tmp_path)}
    install = [str(python), "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
    run([*install, f"git+file://{ROOT}"], tmp_path, environment)
    assert installed(python) <= NEEDED
    smoke(python, tmp_path)
