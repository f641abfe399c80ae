"""`make bench`: compares three nodes on this machine with clusters of other libraries, in the same run, in
alternating windows.

    make bench BENCH="[--only 128x1,128x256] [--windows 5] [--secs 1] [--warm 0] [--nodes 3] [--reads] [DRIVER...]"
    make bench BENCH="--records [--inflight 1,256] [--rtt 10] [--windows 5] [DRIVER...]"
    make bench BENCH="--archive [--windows 5]"
    make bench BENCH="--atomic"
    make bench BENCH="--datastore"
    make bench BENCH="--indexes"
    make bench BENCH="--rows --restart"

A driver is one of ours, one for another library, or a folder with a program `node` (README.md). Figures are medians
over the windows. The parentheses show ratios to the first driver in the same rounds: their median and interquartile
range. CPU time, context switches and disk flushes are totals for all nodes, per proposal or per read. Absolute
figures vary with the disk and the day, so compare the ratios.
"""

import argparse
import shutil
import statistics
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import atomic
import datastores
import indexes
import records
from builds import require_optimised_build
from cluster import DATA, HERE, Node, build, drivers, syncs_per_second
from turns import OLDER, OLDER_PYTHON, Cell, Row, Side, delayed_ports, positive, table, take_turns
lazy import datastore_jobs
lazy import datastore_reads
lazy import datastore_rows  # it needs pydantic

WORK = [Cell(128, 1), Cell(128, 16), Cell(128, 64), Cell(128, 256), Cell(128, 1024), Cell(16384, 64)]
#: The drivers that run by default: hashicorp/raft first, to compare with if it can be built, then
#: ours and PySyncObj.
DEFAULT = ["hraft-wal", "python-call", "python", "c", "pysyncobj"]
#: The folder with the client's program, for the drivers that have one.
CLIENTS = {"python": HERE / "variants" / "python-client", "python-call": HERE / "variants" / "python-call-client"}
#: The drivers that can look up a key with a linearizable read: the names of those rows, and their commands.
LOOKUPS = {
    "hraft-wal": {"VerifyLeader": "GET"},
    "hraft-boltdb": {"VerifyLeader": "GET"},
    "python-call": {"a query": "GET", "read(fn)": "GET_FN"},
}
#: The rates that are compared below the table: a row, another row, and what the other one measures.
COMPARISONS = [
    ("python-call", "python", "propose"),
    ("python-call, a client", "python, a client", "propose"),
    ("python-call, a query", "python-call, read(fn)", "read(fn)"),
    ("python-call, a query", "hraft-wal, VerifyLeader", "VerifyLeader"),
    ("python-call, read(fn)", "hraft-wal, VerifyLeader", "VerifyLeader"),
]
#: The workload, and the seconds of a window and of its warm-up, for the cost of archiving. The archiver reads once a
#: second, so shorter windows would miss a part of its work.
ARCHIVED_WORK, ARCHIVED_SECONDS, ARCHIVED_WARMUP = Cell(128, 256), 5, 2


def rows_of(side: Side, cell: Cell, reads: bool) -> list[Row]:
    def workload(word: str, seconds: int, warmup: int) -> str:
        return f"{word} {cell.payload} {cell.inflight} {seconds} {warmup}"

    def asked(seconds: int, warmup: int) -> str:
        return f"READS {cell.inflight} {seconds} {warmup}"

    proposals = partial(workload, "BENCH")
    rows = [Row(side.name, side, proposals)]
    if reads:
        for name, word in LOOKUPS.get(side.name.removesuffix(OLDER), {}).items():
            rows.append(Row(f"{side.name}, {name}", side, partial(workload, word)))
    if reads and side.name == "c":
        rows.append(Row("c, reads on the leader", side, asked))
        rows.append(Row("c, reads on a follower", side, asked, on_follower=True))
    if side.client is not None:
        rows.append(Row(f"{side.name}, a client", side, proposals, by_client=True))
    return rows


@contextmanager
def running_clusters(drivers: list[tuple[str, Path]], size: int, rtt_ms: int | None = None) -> Iterator[list[Side]]:
    """Yields a cluster for each driver, and then checks that its nodes have the same state."""
    sides: list[Side] = []
    twins = [
        (name + OLDER, folder)
        for name, folder in drivers
        if OLDER_PYTHON and name.startswith("python") and name != records.DATASTORE
    ]
    links = ExitStack()
    try:
        for number, (name, folder) in enumerate(drivers + twins):
            proxies = links.enter_context(delayed_ports(size, rtt_ms)) if rtt_ms else None
            side = Side.start(name, folder, size, DATA / str(number), proxies)
            sides.append(side)
            if client := CLIENTS.get(name.removesuffix(OLDER)):
                side.start_client(client, DATA / str(number) / "client")
        yield sides
        # A cluster looks fast if it has left a node behind.
        behind = [side.name for side in sides if not side.converged()]
    finally:
        for number, side in enumerate(sides):
            side.stop()
            shutil.rmtree(DATA / str(number))
        links.close()
    if behind:
        raise SystemExit(
            f"bench: the nodes of {', '.join(behind)} do not hold the same state: their figures do not count"
        )


def measure(sides: list[Side], cells: list[Cell], args: argparse.Namespace) -> None:
    for cell in cells:
        rows = [row for side in sides for row in rows_of(side, cell, args.reads)]
        # A cell's first window is a warm-up, so it is not counted.
        take_turns(rows, 1, args.secs, args.warm)
        for row in rows:
            row.clear()
        take_turns(rows, args.windows, args.secs, args.warm)
        print(f"\n{cell.payload} B, {cell.inflight} in flight\n\n{table(rows)}", flush=True)
        named = {row.name: row for row in rows}
        for ours, other, what in COMPARISONS:
            if ours in named and other in named:
                ratio = statistics.median(named[ours].ratios(named[other], "a second"))
                print(f"\n{ours}: {ratio:.2f} times the rate of {what}", flush=True)
        doubts = [doubt for row in rows if (doubt := row.doubt())]
        if doubts:
            print("\n" + "\n".join(doubts), flush=True)


def measure_archiving(size: int, windows: int) -> None:
    """Compares two busy clusters, of which one is archived to a directory."""
    with ExitStack() as running:
        rows = []
        for name in ("python", "python, archived"):
            side = Side.start(name, build("python"), size, DATA / name)
            running.callback(side.stop)
            rows += rows_of(side, ARCHIVED_WORK, reads=False)
        side.archiver = Node(HERE / "archiver", 0, side.peers, archive := DATA / "archive", label="archiver")
        take_turns(rows, 1, ARCHIVED_SECONDS, 0)  # the archiver starts, and takes its first base
        for row in rows:
            row.clear()
        take_turns(rows, windows, ARCHIVED_SECONDS, ARCHIVED_WARMUP)
    if not any(archive.glob("*/*/*/base/*")) or any(archive.glob("*/*/*-gap")):
        raise SystemExit("bench: the archiver did not keep up, so its cost is unknown; see out/archiver-0.err")
    cost = statistics.median(rows[1].ratios(rows[0], "CPU us")) - 1
    print(f"\narchiving, {ARCHIVED_WORK.payload} B, {ARCHIVED_WORK.inflight} in flight\n\n{table(rows)}")
    print(f"\narchiving adds {cost:.0%} to the CPU time of a proposal; the goal is at most 10%", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--only",
        type=Cell.parse_all,
        default=WORK,
        metavar="CELLS",
        help="for instance 128x1,128x64: bytes x in flight",
    )
    parser.add_argument("--windows", type=positive, default=5, help="of each driver and cell")
    parser.add_argument("--secs", type=positive, default=1, help="of a window")
    parser.add_argument("--warm", type=int, default=0, help="seconds before each window")
    parser.add_argument("--nodes", type=positive, default=3, help="of each cluster: 1, 3, 5 or 7")
    parser.add_argument("--reads", action="store_true", help="linearizable reads as well")
    parser.add_argument(
        "--archive", action="store_true", help="only the cost of archiving, which a run without drivers includes"
    )
    parser.add_argument(
        "--records", action="store_true", help="only the calls with an order, which a run without drivers includes"
    )
    parser.add_argument(
        "--atomic", action="store_true", help="only the cost of atomic classes, which a run without drivers includes"
    )
    parser.add_argument(
        "--datastore", action="store_true", help="only the cost of datastores, which a run without drivers includes"
    )
    parser.add_argument(
        "--indexes", action="store_true", help="only the cost of an index, which a run without drivers includes"
    )
    parser.add_argument("--rows", action="store_true", help="only a datastore's writes, with four kinds of rows")
    parser.add_argument("--queries", action="store_true", help="only a datastore's queries, reports and watches")
    parser.add_argument("--jobs", action="store_true", help="only the rate of jobs, with and without a datastore")
    parser.add_argument("--restart", action="store_true", help="only the restart of a datastore with two indexes")
    parser.add_argument(
        "--inflight",
        type=lambda text: [positive(number) for number in text.split(",")],
        default=[1, 256],
        help="of the calls with an order; by default 1,256",
    )
    parser.add_argument("--rtt", type=positive, metavar="MS", help="with --records, the round trip between the nodes")
    parser.add_argument("drivers", nargs="*", metavar="DRIVER", help=f"by default: {' '.join(DEFAULT)}")
    args = parser.parse_args()
    if args.rtt and not (args.records and set(args.drivers) <= set(records.WITH_DELAYS)):
        parser.error(f"--rtt needs --records, and works with these drivers: {', '.join(records.WITH_DELAYS)}")
    for name in args.drivers:
        if args.records and name not in records.DRIVERS:
            parser.error(f"{name} stores no orders; with --records, name some of {', '.join(records.DRIVERS)}")
        if not args.records and name in records.DRIVERS and name != records.WITH_BYTES:
            parser.error(f"{name} stores only orders; add --records")
    if args.reads and {"c", *LOOKUPS}.isdisjoint(args.drivers or DEFAULT):
        parser.error(f"--reads needs one of these drivers: c, {', '.join(LOOKUPS)}")
    needs_no_driver = any((args.atomic, args.datastore, args.indexes, args.rows, args.queries, args.jobs, args.restart))
    measures_all = not (args.drivers or args.archive or args.records or needs_no_driver)
    if args.atomic or measures_all:
        atomic.measure()
    if args.datastore or measures_all:
        datastores.measure()
    if args.indexes or measures_all:
        indexes.measure()
    if args.rows:
        datastore_rows.measure_calls()
    if args.queries:
        datastore_reads.measure()
    if args.jobs:
        datastore_jobs.measure()
    if args.restart:
        datastore_rows.measure_restart()
    if needs_no_driver:
        return 0

    shutil.rmtree(DATA, ignore_errors=True)
    DATA.mkdir(parents=True)
    try:
        print(f"this disk: {syncs_per_second(DATA, 2.0):.0f} appends of 4 KiB made durable a second", flush=True)
        if args.archive:
            measure_archiving(args.nodes, args.windows)
            return 0
        if args.records or not args.drivers:
            default = records.WITH_DELAYS if args.rtt else records.DRIVERS
            with running_clusters(drivers(args.drivers, default), args.nodes, args.rtt) as sides:
                records.measure(sides, args)
        if not args.records:
            with running_clusters(drivers(args.drivers, DEFAULT), args.nodes) as sides:
                measure(sides, args.only, args)
            if not args.drivers:
                measure_archiving(args.nodes, args.windows)
    finally:
        shutil.rmtree(DATA, ignore_errors=True)
    print("\nthe nodes of each hold the same state")
    return 0


if __name__ == "__main__":
    require_optimised_build()
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("bench: interrupted")
