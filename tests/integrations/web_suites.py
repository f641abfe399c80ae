"""Runs the test suites of APScheduler, Django and limits against our nodes.

    python tests/integrations/web_suites.py DIRECTORY [apscheduler | django | django-orm | django-local | limits]...

The suites come from the source distributions that requirements.txt pins, which are unpacked in DIRECTORY. The files
`*_suite.py` select the tests that apply to every backend, and point them at the node.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))

from sdists import sources  # noqa: E402

from support.harness import ProcessCluster, serve  # noqa: E402

PYTEST = ["-m", "pytest", "-q", "-rfE", "--noconftest", "-c", "pytest.ini", "--disable-warnings"]
PYTEST_INI = "[pytest]\nasyncio_mode = auto\nasyncio_default_fixture_loop_scope = function\n"
#: By name, which starts with the project's: the folder to import its tests from, and the command.
SUITES = {
    "apscheduler": (".", [*PYTEST, HERE / "apscheduler_suite.py"]),
    "django": ("tests", [HERE / "django_suite.py"]),
    "django-orm": ("tests", [HERE / "django_orm_suite.py"]),
    "django-local": ("tests", [HERE / "django_orm_suite.py", "local"]),
    "limits": (".", [*PYTEST, "-p", "pytest_asyncio.plugin", HERE / "limits_suite.py"]),
}


def main(directory: str, *names: str) -> int:
    failed = []
    with tempfile.TemporaryDirectory() as work, ProcessCluster(Path(work), serve(), 1) as nodes:
        Path(work, "pytest.ini").write_text(PYTEST_INI)
        for name in names or SUITES:
            folder, command = SUITES[name]
            project = name.partition("-")[0]
            tests = sources(project, Path(directory), isolated=project != "django") / folder
            environment = {
                **os.environ,
                "PYTHONPATH": os.pathsep.join(filter(None, [str(tests), os.environ.get("PYTHONPATH")])),
                "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
                "SUITE_URL": nodes.url(name),
            }
            if subprocess.run([sys.executable, *command], cwd=work, env=environment, check=False).returncode:
                failed.append(name)
    if failed:
        print(f"failed: {', '.join(failed)}", file=sys.stderr)
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
