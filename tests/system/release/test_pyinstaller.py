"""PyInstaller freezes a program that runs a node, with the hook that the wheel ships."""

import shutil
import sys
import sysconfig
from pathlib import Path

import pytest

from support.infrastructure.wheels import built_wheel, new_environment, run
from support.locations import PROGRAMS, ROOT
from support.plugins.skips import not_applicable
from support.running.processes import free_ports, run_command

pytestmark = [pytest.mark.deep, pytest.mark.xdist_group("pyinstaller"), pytest.mark.hangs_after(1200)]

SOURCE = (PROGRAMS / "frozen_app.py").read_text()


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if not any(Path(sysconfig.get_config_var("LIBDIR")).glob("libpython3*")):
        not_applicable("PyInstaller needs a Python that was built with its shared library")

    directory = tmp_path_factory.mktemp("pyinstaller")
    python = new_environment(sys.executable, directory / "venv")
    # Unlike the locked pip, an old one cannot take hashes from constraints.
    install = [sys.executable, "-m", "pip", f"--python={python}", "install", "--quiet", "--no-compile"]
    run([*install, f"--constraint={ROOT}/tests/requirements.txt", "pyinstaller", "sqlalchemy"], directory)
    run([*install, str(built_wheel())], directory)
    return python


def freeze(python: Path, source: str, directory: Path, *options: str) -> Path:
    (directory / "app.py").write_text(source)
    run([str(python), "-m", "PyInstaller", *options, "app.py"], directory)
    (directory / "app.py").unlink()
    return directory / "dist" / "app"


@pytest.fixture(scope="module")
def app(python: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return freeze(python, SOURCE, tmp_path_factory.mktemp("app"), "--collect-submodules=raftify_ffi.dbapi") / "app"


@pytest.fixture
def addrs() -> list[str]:
    return [f"127.0.0.1:{port}" for port in free_ports(2)]


@pytest.mark.parametrize(
    ("scenario", "outputs"), [("class", ["3", "6"]), ("kit", ["1", "2"]), ("sql", ["1", "2"]), ("page", ["text/html"])]
)
def test_a_frozen_node_serves_and_keeps_its_state(app, tmp_path, addrs, scenario, outputs):
    assert [run([str(app), scenario, *addrs], tmp_path).strip() for _ in outputs] == outputs


def test_freezing_is_not_a_change_of_code(python, app, tmp_path, addrs):
    (tmp_path / "original.py").write_text(SOURCE)
    assert run([str(python), "original.py", "class", *addrs], tmp_path) == "3\n"
    assert run([str(app), "class", *addrs], tmp_path) == "6\n"
    assert run([str(python), "original.py", "class", *addrs], tmp_path) == "9\n"

    # Frozen code has relative file names, so Python finds this file as its source.
    (tmp_path / "app.py").write_text(SOURCE)
    assert run([str(app), "class", *addrs], tmp_path) == "12\n"


def test_a_changed_command_is_refused_without_its_source(python, app, tmp_path, addrs):
    changed = freeze(python, SOURCE.replace("self.value += ", "self.value -= "), tmp_path, "--onefile")
    run([str(app), "class", *addrs], tmp_path)
    refused = run_command([str(changed), "class", *addrs], tmp_path)
    assert refused.returncode == 1
    assert "accept_code" in refused.stderr

    shutil.rmtree(tmp_path / "data")
    assert [run([str(changed), "class", *addrs], tmp_path) for _ in range(2)] == ["-3\n", "-6\n"]


@pytest.mark.prints_traceback("cannot load")
def test_a_program_without_the_library_is_told_to_freeze_again(app, tmp_path):
    shutil.copytree(app.parent, tmp_path / "copy", ignore=shutil.ignore_patterns("libraftify_capi*"))
    failed = run_command([str(tmp_path / "copy" / "app")], tmp_path)
    assert "freeze the program again" in failed.stderr
    assert "make setup" not in failed.stderr
