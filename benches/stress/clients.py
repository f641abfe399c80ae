"""Checks that many concurrent client processes are served fairly, even while some of them are paused."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from cluster import HERE, OUT, Cluster, build

from .report import Report


def program() -> Path:
    """Builds the client program with the library that the nodes in Python use."""
    python = os.environ.get("BENCH_PYTHON", sys.executable)
    ask = "import raftify_ffi._ffi.library as it; print(it.library_path())"
    library = subprocess.run([python, "-c", ask], check=True, capture_output=True, text=True).stdout.strip()
    folder = OUT / "clients"
    folder.mkdir(parents=True, exist_ok=True)
    # The name that the library bears, by which programs look for it.
    link = folder / "libraftify_capi.so.1"
    link.unlink(missing_ok=True)
    link.symlink_to(library)
    sources = [str(HERE / "raftify_c" / name) for name in ("clients.c", "common.c")]
    done = folder / "clients"
    command = ["cc", "-std=c23", "-O2", "-pthread", f"-I{HERE.parent / 'include'}", "-o", str(done), *sources]
    subprocess.run([*command, str(link), f"-Wl,-rpath,{folder}"], check=True)
    return done


def measure(clients: int, inflight: int, paused: int, seconds: float) -> dict[str, Any]:
    """Runs so many clients beside three nodes. `paused` of them are stopped in the middle."""
    with Cluster(build("python"), 3) as cluster:
        cluster.start(1, 2, 3)
        cluster.ready()
        options = {
            "addrs": cluster.addrs,
            "clients": clients,
            "inflight": inflight,
            "paused": paused,
            "seconds": seconds,
        }
        command = [str(program()), *(str(part) for name, value in options.items() for part in (f"--{name}", value))]
        done = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=600, check=False)
    if done.returncode != 0:
        raise SystemExit(f"bench: {command[0]} ended with {done.returncode}: {done.stdout}")
    figures: dict[str, Any] = json.loads(done.stdout)
    return figures


def run(report: Report, quick: bool) -> None:
    clients, seconds = (100, 5) if quick else (1000, 30)
    for inflight, paused in ((1, 0), (1, clients // 10), (64, clients // 10)):
        name = f"{clients} client processes, {inflight} in flight, {paused} of them paused"
        figures = measure(clients, inflight, paused, seconds)
        report.figure(name, "all connected after", figures["connected_s"], "s")
        report.figure(name, "answers", figures["answers_a_second"], "/s")
        report.figure(name, "errors", figures["errors"], below=0)
        report.figure(name, "longest wait", figures["longest_ms"], "ms")
        for which in ("fewest", "median", "most"):
            report.figure(name, f"{which} answers of a client", figures[which])
        report.figure(name, "fewest to median", figures["fewest"] / max(figures["median"], 1), above=0.5)
