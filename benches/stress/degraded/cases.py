"""Selects the cases of a scenario, and runs them in worker processes."""

import multiprocessing
import shutil
import subprocess
import sys
import traceback
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from fnmatch import fnmatchcase

from cluster import make

from ..report import Report


@dataclass(frozen=True)
class Options:
    """What the command line says. None stands for the scenario's default."""

    patterns: list[str] | None = None
    seconds: int | None = None
    jobs: int | None = None


@dataclass(frozen=True)
class Figure:
    name: str
    value: float
    unit: str = ""
    below: float | None = None
    above: float | None = None


#: Measures one case, given its name.
Case = Callable[[str], list[Figure]]


def is_etcd(name: str) -> bool:
    return name.startswith("etcd-")


def select(names: list[str], patterns: list[str]) -> list[str]:
    chosen = []
    for pattern in patterns:
        matches = [name for name in names if fnmatchcase(name, pattern)]
        if not matches:
            raise SystemExit(f"bench: no case matches {pattern!r}; choose from {', '.join(names)}")
        chosen += [name for name in matches if name not in chosen]

    if any(map(is_etcd, chosen)) and not shutil.which("etcd"):
        print("bench: etcd is not installed, so its cases are left out", file=sys.stderr)
        return [name for name in chosen if not is_etcd(name)]
    return chosen


def run_cases(report: Report, cases: dict[str, Case], default: list[str], options: Options) -> None:
    """Reports the figures of each case. A case that breaks does not stop the others."""
    names = select(list(cases), options.patterns or default)
    if any(map(is_etcd, names)):
        subprocess.run(make("peers", "clients"), check=True)

    broken = []
    pool = ProcessPoolExecutor(options.jobs or 1, multiprocessing.get_context("spawn"))
    try:
        results = {name: pool.submit(cases[name], name) for name in names}
        for name, result in results.items():
            if error := result.exception():
                traceback.print_exception(error)
                broken.append(name)
                continue
            for figure in result.result():
                goal = {} if is_etcd(name) else {"below": figure.below, "above": figure.above}
                report.figure(name, figure.name, figure.value, figure.unit, **goal)
    finally:
        pool.shutdown(cancel_futures=True)
    if broken:
        raise SystemExit(f"bench: {', '.join(broken)} could not be measured, see above")
