"""Installs wheels into new environments."""

from pathlib import Path

import pytest

from support.locations import ROOT
from support.running.processes import run_command

#: The seconds for a build or a download. This is a limit for one that hangs, not an expectation.
PATIENCE = 1200.0
NOTICES = ROOT / "LICENSE-THIRD-PARTY"


def run(command: list[str], directory: Path, environment: dict[str, str] | None = None) -> str:
    done = run_command(command, directory, environment, PATIENCE)
    assert done.returncode == 0, f"{command}: {done.returncode}\n{done.stdout}\n{done.stderr}"
    return done.stdout


def built_wheel() -> Path:
    wheels = sorted((ROOT / "dist").glob("raftify_ffi-*.whl"))
    if not wheels:
        pytest.skip("there is no wheel in dist/; make wheel builds one")
    return wheels[-1]


def new_environment(python: str, directory: Path) -> Path:
    """Makes a fresh virtual environment. Returns its Python."""
    run([python, "-m", "venv", str(directory)], directory.parent)
    return directory / "bin" / "python"


def smoke(python: Path, directory: Path) -> None:
    """Runs the smoke test of releases, which imports nothing from this source tree.

    Also checks that the licence notices were installed, however the package was built.
    """
    (notices,) = python.parent.parent.glob(f"lib/*/site-packages/raftify_ffi-*/licenses/{NOTICES.name}")
    assert notices.read_bytes() == NOTICES.read_bytes()

    said = run([str(python), "-I", str(ROOT / "packaging" / "smoke_test.py")], directory)
    assert said.startswith(f"served from {python.parent.parent}"), said


def installed(python: Path) -> set[str]:
    listed = run([str(python), "-m", "pip", "list", "--format=freeze", "--disable-pip-version-check"], python.parent)
    return {line.partition("==")[0].lower().replace("-", "_") for line in listed.splitlines()}
