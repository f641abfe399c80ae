"""Dozens of client processes at once are answered alike. `make bench-stress BENCH="--full clients"`
runs a thousand."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from support.locations import ROOT
from support.plugins.skips import need

BENCHES = ROOT / "benches"
MEASURE = "import json; from stress.clients import measure; print(json.dumps(measure(40, 16, 10, 3)))"


@pytest.mark.deep
@pytest.mark.hangs_after(300)
def test_clients_that_stand_still_hold_up_no_others(tmp_path: Path) -> None:
    need("cc")
    ours = {"BENCH_DATA": str(tmp_path), "BENCH_PYTHON": sys.executable}
    done = subprocess.run(
        [sys.executable, "-c", MEASURE], cwd=BENCHES, env={**os.environ, **ours}, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout + done.stderr
    figures = json.loads(done.stdout)
    assert (figures["connected"], figures["errors"]) == (40, 0), done.stdout + done.stderr
    assert figures["fewest"] > 0, figures
