"""Runs each cell of the matrix of healthy clusters on this build and on an older one. README.md defines the figures."""

import os
import shutil
import statistics
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace

from cluster import DATA
from turns import OLDER_PYTHON

from support.healthy.cells import CELLS, Cell, Condition
from support.healthy.trial import Build, Observations, run_cell

from .degraded.cases import Figure, Options, run_cases
from .report import Report

GOAL = 0.9
JOBS = 2


def rates(seen: Observations) -> dict[str, float]:
    """Returns the acknowledged writes per second of each kind of client."""
    if seen.burst_seconds:
        return {"bursts": burst_rate(seen)}
    return {f"{kind} writes": seen.succeeded.get(kind, 0) / seen.seconds for kind in ("steady", "sequential")}


def burst_rate(seen: Observations, discount: float = 0.0) -> float:
    """Returns the rate during the median burst, as if that had taken `discount` seconds less."""
    acknowledged = seen.succeeded.get("burst", 0) / len(seen.burst_seconds)
    seconds = statistics.median(seen.burst_seconds)
    # One of at least two round trips is at most half of the time.
    return acknowledged / max(seconds - discount, seconds / 2)


@dataclass(frozen=True)
class Comparison:
    cell: Cell
    seconds: int

    def __call__(self, name: str) -> list[Figure]:
        pythons = {"this": os.environ["BENCH_PYTHON"]}
        if OLDER_PYTHON:
            pythons["older"] = OLDER_PYTHON

        # Both run at the same time, so that background load affects them equally.
        with ThreadPoolExecutor() as threads:
            this, *older = threads.map(self._run, pythons, pythons.values())

        figures = [Figure(kind, rate, "writes/s") for kind, rate in rates(this).items()]
        if older:
            figures += self._ratios(this, older[0])
        return [
            *figures,
            Figure("rejected writes", len(this.rejected), below=0),
            Figure("other failures", len(this.other_errors), below=0),
            Figure("health checks that reported overload", len(this.overload_reports), below=0),
            Figure("elections", this.elections, below=self.cell.allowed_elections),
        ]

    def _run(self, side: str, python: str) -> Observations:
        directory = DATA / f"{self.cell.name}-{side}"
        try:
            return run_cell(self.cell, Build(python), directory, self.seconds)
        finally:
            shutil.rmtree(directory, ignore_errors=True)

    def _ratios(self, this: Observations, older: Observations) -> list[Figure]:
        if Condition.BURSTS not in self.cell.conditions:
            ours, theirs = rates(this), rates(older)
            return [
                Figure(f"{kind}, of the older build's", ours[kind] / theirs[kind], "x", above=GOAL) for kind in ours
            ]

        # A single write takes a round trip to the leader, and one from there until it is applied.
        second_round_trip = statistics.median(this.single_seconds) - self.cell.round_trip_ms / 1000
        discounted = burst_rate(this, second_round_trip) / burst_rate(older)
        return [
            Figure("bursts, of the older build's", burst_rate(this) / burst_rate(older), "x"),
            Figure("the same without a second round trip", discounted, "x", above=GOAL),
        ]


def run(report: Report, quick: bool, options: Options) -> None:
    if not OLDER_PYTHON:
        print("bench: set BENCH_OLDER_PYTHON to compare the rates of `healthy` with another release", file=sys.stderr)

    seconds = options.seconds or (10 if quick else 30)
    cases = {cell.name: Comparison(cell, seconds) for cell in CELLS}
    run_cases(report, cases, ["*"], replace(options, jobs=options.jobs or JOBS))
