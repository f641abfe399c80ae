"""Installs wheels into new environments."""

from __future__ import annotations

from pathlib import Path

import pytest

from support.locations import ROOT
from support.running.processes import free_ports, run_command

#: The seconds for a build or a download. This is a limit for one that hangs, not an expectation.
PATIENCE = 1200.0
SMOKE = """
import asyncio, importlib, pkgutil, sys
import raftify_ffi
from raftify_ffi import Config, Raft

for module in pkgutil.walk_packages(raftify_ffi.__path__, "raftify_ffi."):
    if module.name.startswith("raftify_ffi.contrib."):  # each needs its extra
        continue
    # The first two run code when they are imported, and the rest need other packages.
    skipped = "__main__", "_build_ffi", "hook-raftify_ffi", "_sqlalchemy", "_alembic", "gevent_support", "s3"
    if module.name.rpartition(".")[2] not in skipped:
        importlib.import_module(module.name)

class Counter:
    count = 0
    def apply(self, command):
        self.count += 1
        return b"%d" % self.count
    def snapshot(self):
        return b"%d" % self.count
    def restore(self, snapshot):
        self.count = int(snapshot)

async def main():
    for count in (1, 2):
        async with Raft.build(1, sys.argv[1], Counter(), Config(log_dir="logs"), None) as raft:
            await raft.wait_for(leader=True, timeout=60)
            assert await raft.propose(b"one more", timeout=60) == b"%d" % count
            assert await raft.read(lambda counter: counter.count, timeout=60) == count
            await raft.snapshot(timeout=60)

asyncio.run(main())
print("served from", raftify_ffi.__file__)
"""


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
    """Imports every module, and runs a node that founds a cluster, serves, and starts again, in a program that
    sees nothing of this source tree."""
    (directory / "smoke.py").write_text(SMOKE)
    said = run([str(python), "-I", "smoke.py", f"127.0.0.1:{free_ports(1)[0]}"], directory)
    assert said.startswith(f"served from {python.parent.parent}"), said


def installed(python: Path) -> set[str]:
    listed = run([str(python), "-m", "pip", "list", "--format=freeze", "--disable-pip-version-check"], python.parent)
    return {line.partition("==")[0].lower().replace("-", "_") for line in listed.splitlines()}
