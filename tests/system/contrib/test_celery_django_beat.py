"""The beat scheduler for the periodic tasks of django-celery-beat."""

import subprocess
import sys
from pathlib import Path

import pytest

from support.locations import ROOT


@pytest.mark.hangs_after(300)
def test_several_hosts_send_each_tick_of_the_database_once(tmp_path: Path) -> None:
    program = ROOT / "tests" / "support" / "programs" / "django_beat_hosts.py"
    done = subprocess.run([sys.executable, program, tmp_path / "site.db"], capture_output=True, text=True)
    assert done.stdout == "ok\n", done.stderr
    assert "the clock of a beat host is wrong" in done.stderr
