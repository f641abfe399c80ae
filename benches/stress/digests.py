"""The background comparison of three nodes with 100,000 entries: how soon it reports a difference in the last field,
and the share of a core that it takes from a node. `BENCH_SHAPES` selects shapes, as for `snapshots`.
"""

import json
import subprocess
import tempfile

from .report import Report
from .snapshots import addresses, node, selected

ENTRIES = 100_000
SHAPES = ("dict", "set", "mutable dataclasses", "kit dict", "kit queue")
GOAL_REPORTED_S = 60.0
GOAL_CPU_PERCENT = 2.0


def run(report: Report, quick: bool) -> None:
    for shape in selected(SHAPES[:1] if quick else SHAPES):
        addrs = addresses(3)
        with tempfile.TemporaryDirectory() as directory:
            others = [subprocess.Popen(node("serve", "", 0, directory, n, *addrs)) for n in (2, 3)]
            try:
                found = json.loads(subprocess.check_output(node("drift", shape, ENTRIES, directory, 1, *addrs)))
            finally:
                for process in others:
                    process.kill()
                    process.wait()
        name = f"digests of {ENTRIES:,}: {shape}"
        report.figure(name, "difference reported after", found["took"], "s", below=GOAL_REPORTED_S)
        report.figure(name, "next complete check ends after", found["pass"], "s", below=GOAL_REPORTED_S)
        report.figure(name, "CPU time of the check", found["share"] * 100, "%", below=GOAL_CPU_PERCENT)
