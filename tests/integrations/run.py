"""Runs SQLAlchemy's own test suites against a node of `raftify_cli serve --sql`.

    python tests/integrations/run.py DIRECTORY [--asyncio | --sqlite3] [PYTEST_ARGUMENT]...

The suites come from the source distribution that requirements.txt pins, which is unpacked in DIRECTORY. `--asyncio` uses
the asyncio dialect. `--sqlite3` runs the unmodified suites on a local file instead, for comparison.
"""

import contextlib
import os
import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))

from sdists import sources  # noqa: E402

from support.harness import ProcessCluster, serve  # noqa: E402

SUITES = [
    "test/dialect/test_suite.py",
    *(f"test/orm/test_{name}.py" for name in ("transaction", "session", "unitofwork")),
]


def main(directory: str, *arguments: str) -> int:
    root = sources("sqlalchemy", Path(directory))
    is_baseline = "--sqlite3" in arguments
    requirements = "test.requirements:DefaultRequirements" if is_baseline else "sqlalchemy_requirements:Requirements"
    (root / "test.cfg").write_text(f"[sqla_testing]\nrequirement_cls = {requirements}\n")
    command = [sys.executable, "-m", "pytest", "-qq", "-p", "no:cacheprovider", "-rfE"]
    command += [] if any(argument.startswith("test/") for argument in arguments) else SUITES
    command += [argument for argument in arguments if argument != "--sqlite3"]
    with contextlib.ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        if is_baseline:
            command += ["--db=sqlite_file"]
        else:
            cluster = stack.enter_context(ProcessCluster(work, serve("--sql"), 1))
            command += ["-p", "sqlalchemy_plugin", f"--dburi=sqlite+raftify://{cluster[1].addr}"]
        path = os.pathsep.join(filter(None, (str(HERE), os.environ.get("PYTHONPATH"))))
        environment = {**os.environ, "PYTHONPATH": path, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        return subprocess.run(command, cwd=root, env=environment, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
