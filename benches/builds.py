"""Keeps the benchmarks from measuring a development build."""

import os
import subprocess
import sys
from pathlib import Path


def require_optimised_build() -> None:
    """Exits if this Python, or one that runs the nodes, has a development build of raftify_ffi."""
    for python in {sys.executable, *filter(None, map(os.environ.get, ("BENCH_PYTHON", "BENCH_OLDER_PYTHON")))}:
        done = subprocess.run(
            [python, "-m", "raftify_ffi.cli", "version"], capture_output=True, cwd=Path(__file__).parent
        )
        if b"development build" in done.stdout:
            raise SystemExit(
                f"bench: {python} has a development build of raftify_ffi, which is not optimised; run the benchmark "
                "with its make target, such as `make bench`, or use a Python that has the wheel from `make wheel`"
            )
    os.environ.setdefault("BENCH_PYTHON", sys.executable)
