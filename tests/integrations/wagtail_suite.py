"""Runs Wagtail's migrations and about 100 of its own tests on our database backend, which starts a temporary node.

    python tests/integrations/wagtail_suite.py DIRECTORY [TEST]...

The tests come with Wagtail's wheel. The packages that wagtail.txt pins are installed in DIRECTORY. With
SUITE_BASELINE=1, the tests run on Django's SQLite backend instead.
"""

import hashlib
import os
import subprocess
import sys
import tempfile
from pathlib import Path

PINS = Path(__file__).resolve().with_name("wagtail.txt")
#: The migrations alone take about two minutes, so only these fit in five. They change trees of pages in transactions.
TESTS = [
    "test_collection_model",
    "test_locale_model",
    "test_page_model.TestCopyForTranslation",
    "test_page_model.TestCopyPage",
    "test_page_model.TestCreateAlias",
    "test_page_model.TestLiveRevision",
    "test_page_model.TestLocalized",
]
SETTINGS = """
from wagtail.test.settings import *

DATABASES = {{"default": {{"ENGINE": {engine!r}}}}}
MEDIA_ROOT = {media!r}
"""


def installed(directory: Path) -> Path:
    target = (
        directory.resolve() / f"wagtail-{hashlib.sha256((PINS.read_text() + sys.version).encode()).hexdigest()[:12]}"
    )
    if not target.exists():
        directory.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=directory) as work:
            packages = Path(work, "packages")
            options = [
                "--quiet",
                "--disable-pip-version-check",
                "--require-hashes",
                "--no-deps",
                "--no-compile",
                "--only-binary=:all:",
            ]
            subprocess.run([sys.executable, "-m", "pip", "install", *options, "-t", packages, "-r", PINS], check=True)
            packages.rename(target)
    return target


def main(directory: str, *tests: str) -> int:
    engine = "django.db.backends.sqlite3" if os.environ.get("SUITE_BASELINE") else "raftify_ffi.contrib.django.db"
    path = os.pathsep.join(filter(None, [str(installed(Path(directory))), os.environ.get("PYTHONPATH")]))
    labels = tests or [f"wagtail.tests.{name}" for name in TESTS]
    with tempfile.TemporaryDirectory() as work:
        Path(work, "suite_settings.py").write_text(SETTINGS.format(engine=engine, media=str(Path(work, "media"))))
        command = [sys.executable, "-m", "django", "test", "--settings=suite_settings", *labels]
        return subprocess.run(command, cwd=work, env={**os.environ, "PYTHONPATH": path}, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
