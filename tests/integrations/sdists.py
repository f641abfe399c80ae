"""Downloads the source distributions that contain the outside test suites."""

import hashlib
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

PINS = Path(__file__).resolve().parent / "requirements.txt"
BUILD_PINS = PINS.with_name("build-constraints.txt")


def sources(name: str, directory: Path, *, isolated: bool = False) -> Path:
    """Returns a project's unpacked source distribution. pip checks its hash before it runs any of its code.

    pip needs the project's build backend to read the metadata. With `isolated`, it installs the version that
    build-constraints.txt pins. Otherwise it uses the setuptools of the locked test environment.
    """
    pins = "".join(line for line in PINS.read_text().splitlines(keepends=True) if line.startswith(f"{name}=="))
    target = directory.resolve() / f"{name}-{hashlib.sha256((pins + sys.version).encode()).hexdigest()[:12]}"
    if not target.exists():
        directory.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=directory) as work:
            (pinned := Path(work, "requirements.txt")).write_text(pins)
            options = ["--quiet", "--no-deps", f"--no-binary={name}", "--require-hashes"]
            options += [f"--build-constraint={BUILD_PINS}"] if isolated else ["--no-build-isolation"]
            subprocess.run([sys.executable, "-m", "pip", "download", *options, "-r", pinned, "-d", work], check=True)
            subprocess.run(["tar", "-xf", *Path(work).glob("*.tar.gz"), "-C", work], check=True)
            shutil.move(next(path for path in Path(work).iterdir() if path.is_dir()), target)
    return target
